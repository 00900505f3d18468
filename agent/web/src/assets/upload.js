// The Content and Import pages: uploads a file over a WebSocket. The guide's page on images describes the protocol.

/** @typedef {{ code: string, message: string, hint?: string | null }} ApiError */
/** @typedef {{ type: 'exit', task: string } | ({ type: 'error' } & ApiError) | { type: 'lost' | 'rejected' | 'cancelled' | 'unreadable' }} End */

const SILENCE_MAX_MS = 60_000; // the node sends a keepalive every five seconds
const ACTIVITY_INTERVAL_MS = 60_000;
const FETCH_TIMEOUT_MS = 10_000;
const READ_BYTES = 1024 * 1024;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(`upload-${id}`));
/** @param {string} id */
const input = (id) => /** @type {HTMLInputElement} */ (byId(id));
/** @type {(url: string, options?: RequestInit) => Promise<Response | undefined>} */
const fetchQuietly = (url, options) => fetch(url, { ...options, signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) }).catch(() => undefined);

/**
 * Sends a file, reading no further ahead than the window allows.
 * @param {File} file
 * @param {string} url
 * @param {{ windowBytes: number, chunkBytes: number, onProgress: (bytes: number) => void, signal: AbortSignal }} options
 * @returns {Promise<End>}
 */
async function sendFile(file, url, { windowBytes, chunkBytes, onProgress, signal }) {
  const socket = new WebSocket(location.origin.replace(/^http/, 'ws') + url);
  /** @param {string} type */
  const sendControl = (type) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify({ type }));
  // The session must not time out while the user waits. The request renews its cookie.
  const activityTimer = setInterval(() => sendControl('activity') && fetchQuietly(location.href, { method: 'HEAD' }), ACTIVITY_INTERVAL_MS);
  let [stored, silenceTimer, task] = [0, 0, ''];
  let wake = () => {};
  const nextAck = () => new Promise((resolve) => { wake = () => resolve(undefined); });

  const sendData = async () => {
    const message = new Uint8Array(1 + chunkBytes);
    for (let start = 0; start < file.size; start += READ_BYTES) {
      const block = new Uint8Array(await file.slice(start, start + READ_BYTES).arrayBuffer());
      for (let at = 0; at < block.length; at += chunkBytes) {
        const chunk = block.subarray(at, at + chunkBytes);
        while (start + at + chunk.length - stored > windowBytes) await nextAck();
        if (socket.readyState !== WebSocket.OPEN) return;
        message.set(chunk, 1);
        socket.send(message.subarray(0, 1 + chunk.length));
      }
    }
    sendControl('eof');
  };

  /** @type {End} */
  const end = await new Promise((resolve) => {
    signal.onabort = () => resolve({ type: 'cancelled' });
    socket.onclose = () => resolve({ type: 'rejected' });
    socket.onopen = () => { socket.onclose = () => resolve({ type: 'lost' }); };
    socket.onmessage = ({ data }) => {
      clearTimeout(silenceTimer);
      silenceTimer = setTimeout(() => resolve({ type: 'lost' }), SILENCE_MAX_MS);
      const message = JSON.parse(data);
      if (message.type === 'exit' || message.type === 'error') resolve({ ...message, task });
      if (message.type === 'opened') {
        task = message.task;
        sendData().catch(() => resolve({ type: 'unreadable' }));
      }
      if (message.type === 'ack') {
        stored += message.bytes;
        onProgress(stored);
        wake();
      }
    };
  });
  clearInterval(activityTimer);
  clearTimeout(silenceTimer);
  socket.onmessage = null;
  socket.close();
  return end;
}

/** @param {ApiError} error */
async function showError({ code, message, hint }) {
  const response = await fetchQuietly('/console-error', { method: 'POST', body: new URLSearchParams({ code, message, ...(hint && { hint }) }) });
  const page = response?.ok && new DOMParser().parseFromString(await response.text(), 'text/html');
  byId('error').replaceChildren((page && page.querySelector('body > .notice')) || message);
}

/** @param {boolean} isRunning */
function setRunning(isRunning) {
  for (const field of ['file', 'name', 'sha256'].map(input).filter(Boolean)) field.disabled = isRunning;
  byId('start').hidden = isRunning;
  byId('cancel').hidden = byId('progress').hidden = !isRunning;
  byId(isRunning ? 'cancel' : 'start').focus();
  byId('progress').removeAttribute('value');
  byId('status').textContent = '';
  byId('error').replaceChildren();
  window.onbeforeunload = isRunning ? (event) => event.preventDefault() : null;
}

/** @param {Record<string, string>} data the form's data attributes */
async function upload(data) {
  const [file] = /** @type {FileList} */ (input('file').files);
  const checksum = input('sha256')?.value.trim() ?? '';
  const query = new URLSearchParams({ node: data.node, size: String(file.size) });
  if (checksum) {
    query.set('checksum', checksum);
    query.set('file_name', file.name);
  }
  if (document.querySelector('#upload [name=upload-replace]:checked')) query.set('replace', 'true');
  const url = `${data.url}/${encodeURIComponent(input('name')?.value.trim() || file.name)}/upload?${query}`;
  const cancellation = new AbortController();
  byId('cancel').onclick = () => cancellation.abort();
  /** @param {number} bytes */
  const onProgress = (bytes) => {
    const text = bytes < file.size ? `${Math.floor((100 * bytes) / file.size)}%` : data.verifying;
    if (byId('status').textContent === text) return;
    byId('status').textContent = text;
    byId('progress').setAttribute('value', String(bytes / file.size));
    // Closing the connection no longer stops a complete upload.
    byId('cancel').hidden = bytes >= file.size;
  };
  setRunning(true);
  let end = await sendFile(file, url, { windowBytes: Number(data.window), chunkBytes: Number(data.chunk), onProgress, signal: cancellation.signal });
  if (end.type === 'rejected') {
    // A browser does not say why a handshake has failed, but the same request without it does.
    const error = await (await fetchQuietly(url))?.json().catch(() => undefined);
    end = error?.code ? { ...error, type: 'error' } : { type: 'lost' };
  }
  setRunning(false);
  if (end.type === 'exit') location.assign(`${location.pathname}?${new URLSearchParams({ node: data.node, task: end.task })}`);
  else if (end.type === 'error') await showError(end);
  else byId('status').textContent = data[end.type];
}

// A live update adds the form once the storage is active, so the document listens for it.
document.addEventListener('submit', (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  if (!form.matches('#upload')) return;
  event.preventDefault();
  upload(/** @type {Record<string, string>} */ (form.dataset));
});
