// An OpenID provider for the tests: the package oidc-provider, with a sign-in page that needs no password.
//
// It reads provider.json in its working directory: `client` at the start, the rest for each request.
//   client     metadata of the one client
//   accounts   the claims of each subject; the ID token has none of them, as with Authelia
//   forged     `header` and `claims` to overwrite in the ID token, and `key: "other"` to sign it with an unknown key
//   replies    for a path, the `status`, the `location` and the `body` fields to overwrite
//   clock      seconds by which the Date header is off
const crypto = require('node:crypto');
const fs = require('node:fs');
const https = require('node:https');
const { Buffer } = require('node:buffer');

const ISSUER = 'https://localhost:9443/';
const ALGORITHMS = ['RS256', 'RS512', 'PS256', 'ES256', 'ES384'];

const settings = () => JSON.parse(fs.readFileSync('provider.json'));
const rsaKey = () => crypto.generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey;
const signingKey = rsaKey();
const curveKeys = ['P-521', 'P-256', 'P-384'].map((namedCurve) => crypto.generateKeyPairSync('ec', { namedCurve }).privateKey);

function forge(token, { header, claims, key }) {
  const overwrite = (part, fields) =>
    Buffer.from(JSON.stringify({ ...JSON.parse(Buffer.from(part, 'base64url')), ...fields })).toString('base64url');
  const signed = [header, claims].map((fields, index) => overwrite(token.split('.')[index], fields)).join('.');
  const signatures = {
    none: Buffer.alloc(0),
    HS256: crypto.createHmac('sha256', settings().client.client_secret).update(signed).digest(),
  };
  const signature = signatures[header?.alg] ?? crypto.sign('sha256', Buffer.from(signed), key ? rsaKey() : signingKey);
  return `${signed}.${signature.toString('base64url')}`;
}

async function interact(provider, ctx) {
  const accountId = ctx.query.account;
  if (!accountId) {
    ctx.body = '<!doctype html><link rel="icon" href="data:,"><form><input id="account" name="account"><button>Go</button></form>';
    return;
  }
  const { params } = await provider.interactionDetails(ctx.req, ctx.res);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const accepted = { login: { accountId }, consent: { grantId: await grant.save() } };
  const result = settings().accounts[accountId] ? accepted : { error: 'access_denied', error_description: '<b>no</b>' };
  ctx.redirect(await provider.interactionResult(ctx.req, ctx.res, result));
}

async function main() {
  const { default: Provider } = await import(require.resolve('oidc-provider'));
  const provider = new Provider(ISSUER, {
    clients: [settings().client],
    clientAuthMethods: [settings().client.token_endpoint_auth_method ?? 'client_secret_basic'],
    claims: { email: ['email', 'email_verified'], profile: ['preferred_username', 'groups'] },
    enabledJWA: { idTokenSigningAlgValues: ALGORITHMS, userinfoSigningAlgValues: ALGORITHMS },
    features: { devInteractions: { enabled: false }, jwtUserinfo: { enabled: true } },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...settings().accounts[sub] }) }),
    jwks: { keys: [...curveKeys, signingKey].map((key) => key.export({ format: 'jwk' })) },
    pkce: { required: () => true },
  });
  provider.use(async (ctx, next) => {
    if (ctx.path.startsWith('/interaction/')) return interact(provider, ctx);
    await next();
    const { forged, replies, clock } = settings();
    if (forged && ctx.body?.id_token) ctx.body.id_token = forge(ctx.body.id_token, forged);
    if (replies?.[ctx.path]) {
      ctx.body = { ...ctx.body, ...replies[ctx.path].body };
      if (replies[ctx.path].location) ctx.set('location', replies[ctx.path].location);
      ctx.status = replies[ctx.path].status ?? 200;
    }
    ctx.set('date', new Date(Date.now() + 1000 * (clock ?? 0)).toUTCString());
  });
  const tls = { key: fs.readFileSync('key.pem'), cert: fs.readFileSync('cert.pem') };
  https.createServer(tls, provider.callback()).listen(9443, '127.0.0.1');
}

main();
