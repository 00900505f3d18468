// Progressive enhancement: the web UI works without this script. It adds live updates by refetching the
// page and patching the DOM in place, which preserves the user's input, selections and scroll position.

const root = document.documentElement;
root.classList.add('js');

// --- Ages: rendered by the server, advanced here every second. ----------------------------------------

const units = (root.dataset.units || 's min h d').split(' ');
const part = (count, unit) => `${count}\u00a0${units[unit]}`;
const two = (one, unit, rest) => (rest ? `${part(one, unit)} ${part(rest, unit - 1)}` : part(one, unit));

function inUnits(s) {
  if (s < 60) return part(s, 0);
  if (s < 3600) return part(Math.floor(s / 60), 1);
  if (s < 86400) return two(Math.floor(s / 3600), 2, Math.floor((s % 3600) / 60));
  return two(Math.floor(s / 86400), 3, Math.floor((s % 86400) / 3600));
}

let made = performance.now(); // when the displayed content was received
const since = (at) => Math.max(0, Math.floor((performance.now() - at) / 1000));

function countAges() {
  for (const time of document.querySelectorAll('[data-age]')) {
    const text = inUnits(Number(time.dataset.age) + since(made));
    if (time.textContent !== text) time.textContent = text;
  }
}

// --- DOM patching. ------------------------------------------------------------------------------------

// Uses getAttribute because a form field named "id" shadows form.id.
const keyOf = (node) => (node.nodeType === 1 && (node.getAttribute('id') || node.dataset.key)) || '';
const alike = (a, b) => a.nodeType === b.nodeType && a.nodeName === b.nodeName && keyOf(a) === keyOf(b);
const isCalm = (list) => list.dataset?.calm !== undefined && (list.matches(':hover') || list.contains(document.activeElement));
let held = 0; // new items deferred while their list is hovered or focused

// Attributes that hold user state and survive a patch: expanded elements and filtered tree items.
const stays = (element, name) => name === 'open' || (name === 'hidden' && element.closest('.tree'));

const TYPED = 'input:not([type=hidden], [type=checkbox], [type=radio]), textarea, select';
const isTyped = (field) => field.matches(TYPED) && (field.options
  ? [...field.options].some((option) => option.selected !== option.defaultSelected)
  : field.value !== field.defaultValue);
const hasTyped = (node) => node.nodeType === 1 && (isTyped(node) || [...node.querySelectorAll(TYPED)].some(isTyped));
const was = (row) => row.querySelector('[name=was]')?.value;

function takeOver(old, now) {
  if (old.nodeType !== 1) {
    if (old.nodeValue !== now.nodeValue) old.nodeValue = now.nodeValue;
    return;
  }
  if (old.dataset.whole !== undefined && hasTyped(old)) {
    // The user is editing this field. Keep it, and flag it if the server's value has changed.
    old.classList.toggle('overtaken', was(old) !== was(now));
    return;
  }
  const before = old.dataset.mark !== undefined && old.textContent;
  const follows = old.matches(TYPED) && !isTyped(old);
  for (const { name, value } of [...now.attributes]) {
    if (!stays(old, name) && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const { name } of [...old.attributes]) {
    if (!stays(old, name) && !now.hasAttribute(name)) old.removeAttribute(name);
  }
  if (old.nodeName !== 'TEMPLATE') takeChildren(old, now);
  if (follows && isTyped(old)) {
    if (old.options) for (const option of old.options) option.selected = option.defaultSelected;
    else old.value = old.defaultValue;
  }
  if (before !== false && before !== old.textContent) {
    old.classList.add('fresh');
    setTimeout(() => old.classList.remove('fresh'), 1600);
  }
}

// Removes an obsolete node, or flags it if it has unsaved input. Returns its next sibling.
function letGo(node) {
  const next = node.nextSibling;
  if (hasTyped(node)) node.classList.add('overtaken');
  else node.remove();
  return next;
}

function takeChildren(old, now) {
  const calm = isCalm(old);
  const wanted = new Set([...now.childNodes].map(keyOf));
  let at = old.firstChild;
  for (const next of [...now.childNodes]) {
    // Remove obsolete nodes first, so that the remaining ones need not move.
    while (!calm && at && keyOf(at) && !wanted.has(keyOf(at))) at = letGo(at);
    let mine = at;
    while (mine && !alike(mine, next)) mine = mine.nextSibling;
    if (mine) {
      takeOver(mine, next);
      if (mine === at) at = at.nextSibling;
      else if (!calm) old.insertBefore(mine, at);
    } else if (calm) {
      held += next.nodeType === 1 ? 1 : 0;
    } else {
      old.insertBefore(document.importNode(next, true), at);
    }
  }
  while (!calm && at) at = letGo(at);
}

// --- Refreshing. --------------------------------------------------------------------------------------

let edition = root.dataset.edition;
let heard = performance.now(); // time of the node's last response or heartbeat
let asked = -Infinity;
let waiting;
let busy = false;
let isOut = false; // the session has ended
const PACE_MS = 800; // coalesces a burst of changes into one request
const PATIENCE_MS = 10_000; // metrics change without a new revision, so refetch this often

function ask() {
  if (document.hidden || !edition) return;
  waiting ??= setTimeout(again, Math.max(0, asked + PACE_MS - performance.now()));
}

async function again() {
  waiting = undefined;
  asked = performance.now();
  if (busy) return ask();
  busy = true;
  try {
    const answer = await fetch(location.href, { headers: { accept: 'text/html', 'x-refresh': '1' }, signal: AbortSignal.timeout(30_000) });
    if (answer.redirected) return answer.url.includes('/sign-in') ? signedOut() : location.replace(answer.url);
    const next = new DOMParser().parseFromString(await answer.text(), 'text/html');
    // Ignore temporary error responses, which have no revision.
    if (!next.documentElement.dataset.edition) return;
    if (isOut) signedIn();
    edition = next.documentElement.dataset.edition;
    held = 0;
    heard = made = performance.now();
    document.title = next.title;
    takeOver(document.body, next.body);
    const news = document.querySelector('[data-new]');
    if (news) {
      news.hidden = !held;
      news.textContent = `${held} ${news.dataset.new}`;
    }
    countAges();
    count();
  } catch {
    // Missed heartbeats already reveal an unreachable node.
  } finally {
    busy = false;
  }
}

// --- Heartbeat stream: shows that the node is reachable and carries the current revision. --------------

let stream;
let retry;

function follow() {
  stream?.close();
  clearTimeout(retry);
  if (document.hidden || !edition || isOut) return;
  stream = new EventSource('/live');
  stream.addEventListener('beat', (beat) => {
    heard = performance.now();
    if (beat.data !== edition || since(made) * 1000 >= PATIENCE_MS) ask();
  });
  // The node may have closed the stream because the session ended. A refresh detects that.
  stream.addEventListener('error', () => {
    ask();
    if (stream.readyState === EventSource.CLOSED) retry = setTimeout(follow, 5000);
  });
}

// Reopens the stream and refreshes. A hidden tab only closes the stream, so it puts no load on the node.
function turn(isShown) {
  if (isShown) heard = performance.now();
  follow();
  ask();
}

function banner(id) {
  const main = document.getElementById('main');
  if (document.getElementById(`${id}-now`) || !main) return;
  const shown = document.importNode(document.getElementById(id).content, true).firstElementChild;
  shown.id = `${id}-now`;
  main.prepend(shown);
}

function signedOut() {
  isOut = true;
  stream?.close();
  document.getElementById('lost-now')?.remove();
  banner('signed-out');
}

// The user has signed in again in another tab.
function signedIn() {
  isOut = false;
  document.getElementById('signed-out-now')?.remove();
  follow();
}

function look() {
  if (document.hidden || isOut) return;
  countAges();
  const silent = since(heard);
  const live = document.querySelector('#live .s');
  const isLost = silent >= 10;
  if (live && silent >= 5) {
    live.className = 's stale js-only';
    live.textContent = inUnits(silent) + live.dataset.old;
  }
  document.body.classList.toggle('lost', isLost);
  if (isLost) banner('lost');
  else document.getElementById('lost-now')?.remove();
  // A connection can die without an error event.
  if (isLost && silent % 10 === 0) turn(false);
  for (const time of document.querySelectorAll('[data-silent]')) time.textContent = inUnits(silent);
  if (document.querySelector('[data-again]') && since(made) >= 1) ask();
}

if (edition) {
  follow();
  setInterval(look, 1000);
  document.addEventListener('visibilitychange', () => turn(true));
}

// --- Forms, menus and keyboard shortcuts. -------------------------------------------------------------

// A sign-in link carries its secret in the URL fragment, which reaches no server or log. Copy it into
// the form but let the user submit it, so that a link preview cannot consume it.
const link = document.querySelector('input[name="link"][required]');
const secret = location.hash.slice(1);
if (link && secret) {
  link.value = secret;
  // Keep the secret across the redirect that follows a change of language or theme.
  const choice = document.querySelector('form[action="/look"]');
  if (choice) choice.action += location.hash;
  history.replaceState(null, '', location.pathname + location.search);
  link.form.querySelector('button').focus();
}

const ticks = (name) => [...document.querySelectorAll(`input[type=checkbox][name="${name}"]`)];

function count() {
  for (const shown of document.querySelectorAll('[data-count]')) {
    shown.textContent = ticks(shown.dataset.count).filter((tick) => tick.checked).length;
  }
}

const closeMenus = (except) => {
  for (const menu of document.querySelectorAll('.pop[open]')) if (!menu.contains(except)) menu.open = false;
};

document.addEventListener('click', async ({ target }) => {
  const copying = target.closest('[data-copy]');
  if (copying) {
    await navigator.clipboard.writeText(document.getElementById(copying.dataset.copy).textContent);
    const name = copying.lastChild;
    const before = name.nodeValue;
    name.nodeValue = copying.dataset.done;
    setTimeout(() => { name.nodeValue = before; }, 2000);
  }
  closeMenus(target);
  if (target.closest('[data-new]')) {
    document.activeElement.blur();
    document.querySelectorAll('[data-calm]').forEach((list) => delete list.dataset.calm);
    ask();
  }
});

document.addEventListener('change', ({ target }) => {
  if (target.dataset.all) ticks(target.dataset.all).forEach((tick) => { tick.checked = target.checked; });
  count();
});

document.addEventListener('input', ({ target }) => {
  // Typing a custom value selects its radio button.
  const choice = target.closest('.neither')?.querySelector('input[type=radio]');
  if (choice) choice.checked = true;
  const list = document.getElementById(target.dataset.filters);
  const wanted = target.value.trim().toLowerCase();
  for (const item of list?.querySelectorAll('li') ?? []) {
    item.hidden = !item.textContent.toLowerCase().includes(wanted);
  }
  for (const fold of list?.querySelectorAll('details') ?? []) fold.open = wanted !== '';
});

// Submit on paste. The timeout lets the browser insert the text first.
document.addEventListener('paste', ({ target }) => {
  if (target.dataset?.sends !== undefined) setTimeout(() => target.form.requestSubmit());
});

document.addEventListener('submit', ({ target, submitter }) => {
  if (!target.dataset.steps || submitter?.name !== 'join') return;
  const shown = document.getElementById(target.dataset.steps);
  const ends = performance.now() + 60_000;
  const tell = async () => {
    shown.innerHTML = await (await fetch('/joining')).text();
    if (performance.now() < ends) setTimeout(tell, 300);
  };
  tell();
});

document.addEventListener('keydown', (event) => {
  const { key, target } = event;
  if (key === 'Escape') closeMenus();
  if (key === '/' && !target.closest('input, textarea, select')) {
    event.preventDefault();
    document.querySelector('.find input')?.focus();
  }
  const step = { ArrowDown: 1, ArrowUp: -1 }[key];
  if (step && target.closest('.tree')) {
    event.preventDefault();
    const stops = [...document.querySelectorAll('.tree a, .tree summary')].filter((stop) => stop.checkVisibility());
    stops[stops.indexOf(target) + step]?.focus();
  }
});
