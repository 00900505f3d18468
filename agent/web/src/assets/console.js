// The Console and Shell pages: connects xterm.js or noVNC to a console's WebSocket. The guide's page on
// consoles describes the protocol.

/** @typedef {{ code: string, message: string, hint?: string | null }} ApiError */
/** @typedef {{ type: 'exit', code: number | null } | ({ type: 'error' } & ApiError) | { type: 'moved', node: string } | { type: 'lost' | 'rejected' | 'closed' }} End */

/**
 * What a terminal and a screen have in common.
 * @typedef {object} Display
 * @property {() => object} request the fields that it adds to the `open` message
 * @property {(connection: Connection) => void} attach
 * @property {(data: Uint8Array, done: () => void) => void} write
 * @property {() => void} detach
 * @property {() => void} focus
 * @property {(text: string) => void} paste
 * @property {() => void} [sendCtrlAltDel]
 */

const WINDOW_BYTES = 128 * 1024;
const CHUNK_BYTES = 16 * 1024;
const KEEPALIVE_MS = 5000;
const SILENT_INTERVALS_MAX = 6;
const RETRY_MAX_MS = 10_000;
const FOLLOW_DELAY_MS = 100;
const ACTIVITY_INTERVAL_MS = 60_000;
const KEY_INTERVAL_MS = 40; // a VM's keyboard drops keys that arrive too fast
const RESIZE_DELAY_MS = 150;
const COLUMNS_MIN = 20;
const TERMINAL_PADDING_PX = 8;
const SCROLLBAR_PX = 14;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const panel = byId('console');
const area = byId('console-display');
const statusLine = byId('console-status');
const errorBox = byId('console-error');
const { kind, library } = /** @type {Record<string, string>} */ (panel.dataset);
let url = String(panel.dataset.url); // it names the guest's node, which a migration changes

// --- One WebSocket, with flow control. ----------------------------------------------------------------

class Connection {
  #socket = new WebSocket(location.origin.replace(/^http/, 'ws') + url);
  /** @type {Uint8Array<ArrayBuffer>[]} */
  #queue = [];
  #credit = WINDOW_BYTES;
  #consumed = 0;
  #silentIntervals = 0;
  #timer = setInterval(() => ++this.#silentIntervals > SILENT_INTERVALS_MAX && this.end({ type: 'lost' }), KEEPALIVE_MS);
  #onEnd;

  /**
   * @param {object} request
   * @param {{ onOpened: () => void, onData: Display['write'], onEnd: (end: End) => void }} handlers
   */
  constructor(request, { onOpened, onData, onEnd }) {
    this.#onEnd = onEnd;
    this.#socket.binaryType = 'arraybuffer';
    this.#socket.onclose = () => this.end({ type: 'rejected' });
    this.#socket.onopen = () => {
      this.#socket.onclose = () => this.end({ type: 'lost' });
      this.sendControl({ type: 'open', ...request });
    };
    this.#socket.onmessage = ({ data }) => {
      this.#silentIntervals = 0;
      if (typeof data !== 'string') return onData(new Uint8Array(data, 1), () => this.#acknowledge(data.byteLength - 1));
      const message = JSON.parse(data);
      if (message.type === 'opened') onOpened();
      if (['exit', 'error', 'moved'].includes(message.type)) this.end(message);
      if (message.type === 'ack') {
        this.#credit += message.bytes;
        this.#flush();
      }
    };
  }

  /** @param {object} message */
  sendControl(message) {
    if (this.#socket.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify(message));
  }

  /** @param {Uint8Array} data */
  sendData(data) {
    for (let at = 0; at < data.length; at += CHUNK_BYTES) {
      const chunk = data.subarray(at, at + CHUNK_BYTES);
      const message = new Uint8Array(1 + chunk.length);
      message.set(chunk, 1);
      this.#queue.push(message);
    }
    this.#flush();
  }

  #flush() {
    while (this.#socket.readyState === WebSocket.OPEN && this.#queue.length > 0 && this.#queue[0].length - 1 <= this.#credit) {
      const [message] = this.#queue.splice(0, 1);
      this.#credit -= message.length - 1;
      this.#socket.send(message);
    }
  }

  /** @param {number} bytes output that has been displayed */
  #acknowledge(bytes) {
    this.#consumed += bytes;
    if (this.#consumed < WINDOW_BYTES / 4) return;
    this.sendControl({ type: 'ack', bytes: this.#consumed });
    this.#consumed = 0;
  }

  /** @param {End} end */
  end(end) {
    if (!this.#socket.onmessage) return;
    clearInterval(this.#timer);
    this.#socket.onmessage = this.#socket.onclose = this.#socket.onopen = null;
    this.#socket.close();
    this.#onEnd(end);
  }
}

// --- Text consoles. -----------------------------------------------------------------------------------

/** @returns {Promise<Display>} */
async function createTerminal() {
  await new Promise((onload, onerror) => document.head.append(Object.assign(document.createElement('script'), { src: library, onload, onerror })));
  const fontFamily = getComputedStyle(panel).getPropertyValue('--mono');
  const terminal = new (Reflect.get(window, 'Terminal'))({ fontFamily, fontSize: 14, scrollback: 10_000 });
  terminal.open(area);
  /** @type {Connection | undefined} */
  let attached;
  const size = () => ({ columns: terminal.cols, rows: terminal.rows });
  const fit = () => {
    const { width, height } = /** @type {Element} */ (area.querySelector('.xterm-screen')).getBoundingClientRect();
    if (!width || !height) return;
    const columns = (area.clientWidth - TERMINAL_PADDING_PX - SCROLLBAR_PX) / (width / terminal.cols);
    const rows = (area.clientHeight - TERMINAL_PADDING_PX) / (height / terminal.rows);
    terminal.resize(Math.max(COLUMNS_MIN, Math.floor(columns)), Math.max(1, Math.floor(rows)));
    attached?.sendControl({ type: 'resize', ...size() });
  };
  fit();
  // Each size on the way would cut the current line, which a serial port does not draw again.
  let resizeTimer = 0;
  new ResizeObserver(() => {
    clearTimeout(resizeTimer);
    resizeTimer = setTimeout(fit, RESIZE_DELAY_MS);
  }).observe(area);
  terminal.onData((/** @type {string} */ text) => attached?.sendData(new TextEncoder().encode(text)));
  terminal.onBinary((/** @type {string} */ text) => attached?.sendData(Uint8Array.from(text, (it) => it.charCodeAt(0))));
  return {
    request: () => ({ terminal: size() }),
    attach(connection) {
      attached = connection;
      fit();
    },
    write: (data, done) => terminal.write(data, done),
    detach() {
      // The next shell must not inherit the alternate screen or the mouse reports of this one.
      if (attached && kind === 'shell') terminal.write('\x1b[?1047;1000;1002;1003l\x1b[!p\r\n');
      attached = undefined;
    },
    focus: () => terminal.focus(),
    paste: (text) => terminal.paste(text),
  };
}

// --- Graphical consoles. ------------------------------------------------------------------------------

/** @type {Record<string, number>} X11 keysyms. That of a printable ASCII character is its code. */
const KEYSYMS = { '\n': 0xff0d, '\t': 0xff09, '\b': 0xff08, shift: 0xffe1 };

/**
 * The part of noVNC's RFB class that is used here.
 * @typedef {EventTarget & { scaleViewport: boolean, background: string, focus: () => void, sendCtrlAltDel: () => void,
 *   sendKey: (keysym: number, code: string | null, isDown?: boolean) => void, _remoteCapsLock?: boolean | null }} Rfb
 */

/** @returns {Promise<Display>} */
async function createScreen() {
  const { default: RFB } = await import(library);
  const scale = /** @type {HTMLInputElement} */ (byId('console-scale'));
  /** @type {Rfb | undefined} */
  let rfb;
  /** @type {Record<string, unknown> & Record<'onmessage' | 'onclose', (event: object) => void>} what noVNC takes for a WebSocket */
  let channel;
  scale.addEventListener('change', () => rfb && (rfb.scaleViewport = scale.checked));
  return {
    request: () => ({}),
    attach(connection) {
      channel = {
        binaryType: 'arraybuffer', protocol: '', readyState: 'open', onopen() {}, onerror() {}, onmessage() {}, onclose() {},
        send: (/** @type {Uint8Array} */ data) => connection.sendData(data),
        close: () => queueMicrotask(() => connection.end({ type: 'closed' })),
      };
      rfb = Object.assign(new RFB(area, channel), { scaleViewport: scale.checked, background: '#000' });
      // noVNC leaves its canvas out of the tab order.
      Object.assign(area.querySelector('canvas') ?? {}, { tabIndex: 0, role: 'application', ariaLabel: document.title });
    },
    write(data, done) {
      channel.onmessage({ data });
      done();
    },
    detach() {
      if (rfb) channel.onclose({ code: 1000 });
      rfb = undefined;
    },
    focus: () => rfb?.focus(),
    // QEMU has no clipboard without an agent in the guest, so the text is typed.
    async paste(text) {
      const target = rfb;
      for (const character of text) {
        if (!target || target !== rfb) return;
        // noVNC has no public property for the guest's keyboard LEDs.
        const shiftedLetters = target._remoteCapsLock ? /[a-z]/ : /[A-Z]/;
        const needsShift = shiftedLetters.test(character) || /[~!@#$%^&*()_+{}|:"<>?]/.test(character);
        if (needsShift) target.sendKey(KEYSYMS.shift, null, true);
        target.sendKey(KEYSYMS[character] ?? character.charCodeAt(0), null);
        if (needsShift) target.sendKey(KEYSYMS.shift, null, false);
        await new Promise((resolve) => setTimeout(resolve, KEY_INTERVAL_MS * (needsShift ? 2 : 1)));
      }
    },
    sendCtrlAltDel: () => rfb?.sendCtrlAltDel(),
  };
}

// --- Status and reconnection. -------------------------------------------------------------------------

const buttons = [.../** @type {NodeListOf<HTMLButtonElement>} */ (panel.querySelectorAll('[data-action]'))];

/** @param {'idle' | 'connecting' | 'connected' | 'retrying' | 'closed' | 'exited' | 'inUse' | 'unloaded'} state */
function setState(state, detail = '') {
  panel.dataset.state = state;
  statusLine.textContent = `${statusLine.dataset[state]} ${detail}`;
  for (const button of buttons) {
    const { action } = button.dataset;
    if (action === 'connect') button.hidden = ['connecting', 'connected', 'unloaded'].includes(state);
    else if (action === 'force') button.hidden = state !== 'inUse';
    else button.disabled = state !== 'connected' && action !== 'fullscreen';
  }
}

/** @type {(path: string, options?: RequestInit) => Promise<Response | undefined>} */
const fetchQuietly = (path, options) => fetch(path, { headers: { 'x-refresh': '1' }, signal: AbortSignal.timeout(RETRY_MAX_MS), ...options }).catch(() => undefined);

/** @param {ApiError} error */
async function showError({ code, message, hint }) {
  const response = await fetchQuietly('/console-error', { method: 'POST', body: new URLSearchParams({ code, message, ...(hint && { hint }) }) });
  const page = response?.ok && new DOMParser().parseFromString(await response.text(), 'text/html');
  const notice = page && page.querySelector('body > .notice');
  if (panel.dataset.state !== 'connected') errorBox.replaceChildren(notice || (hint ? `${message}: ${hint}` : message));
}

const display = await (kind === 'screen' ? createScreen() : createTerminal()).catch((error) => {
  setState('unloaded');
  throw error;
});
/** @type {Connection | undefined} */
let connection;
/** @type {number | undefined} */
let retryTimer;
let failures = 0;

function connect(force = false) {
  clearTimeout(retryTimer);
  if (connection) return;
  setState('connecting');
  const opening = new Connection({ console: kind, force, ...display.request() }, {
    onOpened() {
      errorBox.replaceChildren();
      setState('connected');
      display.attach(opening);
      // The user may be typing elsewhere when the console comes back.
      if (!document.activeElement?.matches('input, textarea, select')) display.focus();
      failures = 0;
    },
    onData: display.write,
    onEnd: handleEnd,
  });
  connection = opening;
}

/** @param {End} end */
async function handleEnd(end) {
  display.detach();
  if (end.type === 'rejected') {
    // A browser does not say why a handshake has failed, but the same request without it does.
    const error = await (await fetchQuietly(url))?.json().catch(() => undefined);
    // A node that has just come back answers that a WebSocket is needed, so that is retried too.
    if (error?.code === 'bad_request') showError(error);
    end = error?.code && error.code !== 'bad_request' ? { ...error, type: 'error' } : { type: 'lost' };
  }
  connection = undefined;
  if (end.type === 'moved') {
    url = url.replace(/\/guests\/[^/]+/, `/guests/${encodeURIComponent(end.node)}`);
    setState('connecting');
    retryTimer = setTimeout(connect, FOLLOW_DELAY_MS);
    return;
  }
  if (end.type === 'error' && end.code === 'needs_force') return setState('inUse');
  if (end.type === 'exit' && end.code !== null) return setState('exited', String(end.code));
  if (end.type === 'closed') return setState('idle');
  if (end.type === 'error') showError(end);
  if (end.type === 'error' && end.code !== 'node_unreachable') return setState('closed');
  setState('retrying');
  retryTimer = setTimeout(connect, Math.min(RETRY_MAX_MS, 1000 * 2 ** failures++));
}

// Live updates show that the guest has started, or remove the console.
let run = byId('console-head').dataset.run;
setInterval(() => {
  if (!panel.isConnected) {
    clearTimeout(retryTimer);
    connection?.end({ type: 'closed' });
    if (document.getElementById('console')) location.reload();
    return;
  }
  if (panel.dataset.state === 'connecting') return;
  const previous = run;
  run = byId('console-head').dataset.run;
  if (run && run !== previous && panel.dataset.state !== 'idle') connect();
}, 500);

// --- Controls. ----------------------------------------------------------------------------------------

const pasteDialog = /** @type {HTMLDialogElement} */ (byId('console-paste'));
const pasteText = /** @type {HTMLTextAreaElement} */ (byId('console-text'));

// On-screen keyboards send no usable key events, and rewrite the word that is being typed. So each
// change of a hidden field is typed: a Backspace for each character that is gone, then the new ones.
const keys = /** @type {HTMLTextAreaElement | null} */ (document.getElementById('console-keys'));
const KEYS_PADDING = ' '.repeat(64); // something to delete, without which Backspace changes nothing
let typedKeys = '';
/** @type {Promise<unknown>} */
let typing = Promise.resolve();

function showKeyboard() {
  if (!keys) return;
  keys.value = typedKeys = KEYS_PADDING;
  keys.focus();
  keys.setSelectionRange(typedKeys.length, typedKeys.length);
}

keys?.addEventListener('input', () => {
  let common = 0;
  while (common < typedKeys.length && typedKeys[common] === keys.value[common]) common++;
  const isTypeable = (/** @type {string} */ character) => /[ -~\n]/.test(character);
  const removed = [...typedKeys.slice(common)].filter(isTypeable);
  const added = [...keys.value.slice(common)].filter(isTypeable);
  const text = '\b'.repeat(removed.length) + added.join('');
  typedKeys = keys.value;
  typing = typing.then(() => display.paste(text));
  if (!typedKeys) showKeyboard();
});

// The field may hold a password.
keys?.addEventListener('blur', () => { keys.value = typedKeys = ''; });

/** @type {Record<string, () => unknown>} */
const actions = {
  connect: () => connect(),
  force: () => connect(true),
  disconnect: () => connection?.end({ type: 'closed' }),
  'ctrl-alt-del': () => display.sendCtrlAltDel?.(),
  keyboard: showKeyboard,
  paste: () => pasteDialog.showModal(),
  fullscreen: () => (document.fullscreenElement ? document.exitFullscreen() : panel.requestFullscreen()),
};

for (const button of buttons) {
  button.addEventListener('click', () => {
    display.focus();
    actions[/** @type {string} */ (button.dataset.action)]();
  });
}

pasteText.addEventListener('input', () => {
  const isTypeable = kind !== 'screen' || /^[ -~\n\t]*$/.test(pasteText.value);
  pasteText.setCustomValidity(isTypeable ? '' : String(pasteText.dataset.invalid));
});

pasteDialog.addEventListener('close', () => {
  if (pasteDialog.returnValue === 'send') display.paste(pasteText.value);
  pasteDialog.returnValue = pasteText.value = '';
});

// The guest gets Tab, so keyboard users need another way out.
area.addEventListener('keydown', (event) => {
  if (event.key !== 'F2' || !event.ctrlKey || !event.shiftKey) return;
  event.preventDefault();
  event.stopPropagation();
  // The first button is Ctrl-Alt-Del, where a stray Enter would reboot the guest.
  const usable = buttons.filter((button) => !button.hidden && !button.disabled);
  (usable.find((button) => button.dataset.action === 'paste') ?? usable[0])?.focus();
  // noVNC releases the keys that are down when the window loses the focus.
  dispatchEvent(new Event('blur'));
}, { capture: true });

// Working in a console keeps the session alive: the console's own ticket, and the browser's cookie.
let activeAt = performance.now();
for (const type of ['keydown', 'pointerdown']) {
  panel.addEventListener(type, () => {
    if (performance.now() - activeAt < ACTIVITY_INTERVAL_MS) return;
    activeAt = performance.now();
    connection?.sendControl({ type: 'activity' });
    fetchQuietly(location.href, { method: 'HEAD', headers: {} });
  }, { capture: true });
}

connect();
