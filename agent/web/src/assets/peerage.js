// Progressive enhancement: the web UI works without this script. It adds live updates by refetching the
// page and patching the DOM in place, which preserves the user's input, selections and scroll position.
//
// .ci/lint-js checks the JSDoc types. A cast states what the server's markup guarantees.

const root = document.documentElement;
root.classList.add('js');

// --- Ages: rendered by the server, advanced here every second. ----------------------------------------

const units = (root.dataset.units || 's min h d').split(' ');
/** @type {(count: number, unit: number) => string} */
const formatUnit = (count, unit) => `${count}\u00a0${units[unit]}`;
/** @type {(major: number, unit: number, minor: number) => string} */
const formatTwoUnits = (major, unit, minor) => (minor ? `${formatUnit(major, unit)} ${formatUnit(minor, unit - 1)}` : formatUnit(major, unit));

/** @param {number} s whole seconds */
function formatDuration(s) {
  if (s < 60) return formatUnit(s, 0);
  if (s < 3600) return formatUnit(Math.floor(s / 60), 1);
  if (s < 86400) return formatTwoUnits(Math.floor(s / 3600), 2, Math.floor((s % 3600) / 60));
  return formatTwoUnits(Math.floor(s / 86400), 3, Math.floor((s % 86400) / 3600));
}

let renderedAt = performance.now(); // when the displayed content was received
/** @param {number} timestamp a value of `performance.now()` */
const secondsSince = (timestamp) => Math.max(0, Math.floor((performance.now() - timestamp) / 1000));

function updateAges() {
  for (const time of /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll('[data-age]'))) {
    const text = formatDuration(Number(time.dataset.age) + secondsSince(renderedAt));
    if (time.textContent !== text) time.textContent = text;
  }
  for (const timer of /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll('[data-left]'))) {
    timer.textContent = formatDuration(Math.max(0, Number(timer.dataset.left) - secondsSince(renderedAt)));
  }
}

// --- Times: rendered by the server in UTC, shown here in the browser's zone. --------------------------

const localTime = new Intl.DateTimeFormat(root.lang, { month: 'short', day: '2-digit', hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
const exactTime = new Intl.DateTimeFormat(root.lang, { dateStyle: 'medium', timeStyle: 'long', hourCycle: 'h23' });

/** @type {Record<string, Intl.DateTimeFormat>} */
const axisTime = {
  clock: new Intl.DateTimeFormat(root.lang, { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' }),
  seconds: new Intl.DateTimeFormat(root.lang, { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' }),
  date: new Intl.DateTimeFormat(root.lang, { month: 'short', day: 'numeric' }),
};

/** @param {Document} page */
function localizeTimes(page) {
  for (const time of /** @type {NodeListOf<HTMLTimeElement>} */ (page.querySelectorAll('time[datetime]'))) {
    const date = new Date(time.dateTime);
    if (Number.isNaN(date.getTime())) continue;
    time.title = exactTime.format(date);
    if (time.dataset.axis) time.textContent = axisTime[time.dataset.axis].format(date);
    const isThisYear = date.getFullYear() === new Date().getFullYear();
    if (time.dataset.local !== undefined) time.textContent = isThisYear ? localTime.format(date) : time.title;
  }
}

localizeTimes(document);

// --- DOM patching. ------------------------------------------------------------------------------------

/** @typedef {HTMLElement | SVGElement} PageElement */
/** @typedef {HTMLInputElement | HTMLTextAreaElement} TextField */

/**
 * @param {Node} node
 * @returns {node is PageElement}
 */
const isElement = (node) => node.nodeType === 1;

/**
 * Uses getAttribute because a form field named "id" shadows form.id.
 * @param {Node} node
 */
const keyOf = (node) => (isElement(node) && (node.getAttribute('id') || node.dataset.key)) || '';
/** @type {(a: Node, b: Node) => boolean} */
const nodesMatch = (a, b) => a.nodeType === b.nodeType && a.nodeName === b.nodeName && keyOf(a) === keyOf(b);
/** @param {PageElement} list */
const isListInUse = (list) => list.dataset?.calm !== undefined && (list.matches(':hover') || list.contains(document.activeElement));
let deferredCount = 0; // new items deferred while their list is hovered or focused

/**
 * Attributes that hold user state and survive a patch: expanded elements and filtered tree items.
 * @param {Element} element
 * @param {string} name
 */
const isUserState = (element, name) => name === 'open' || (name === 'hidden' && element.closest('.tree, .picker'));

const EDITABLE = 'input:not([type=hidden], [type=checkbox], [type=radio]), textarea, select';

/**
 * @param {Element} element
 * @returns {element is TextField | HTMLSelectElement}
 */
const isEditable = (element) => element.matches(EDITABLE);
/** @param {Element} field */
const isDirty = (field) => isEditable(field) && ('options' in field
  ? [...field.options].some((option) => option.selected !== option.defaultSelected)
  : field.value !== field.defaultValue);
/** @param {Node} node */
const hasDirtyField = (node) => isElement(node) && (node.dataset.touched !== undefined || isDirty(node) || [...node.querySelectorAll(EDITABLE)].some(isDirty));
/** @param {Element} row */
const baseValueOf = (row) => /** @type {HTMLInputElement | null} */ (row.querySelector('[name=was], [name^="_was."]'))?.value;

/**
 * @param {Node} current
 * @param {Node} incoming a node of the same type
 */
function patchNode(current, incoming) {
  if (!isElement(current) || !isElement(incoming)) {
    if (current.nodeValue !== incoming.nodeValue) current.nodeValue = incoming.nodeValue;
    return;
  }
  // The server cannot send this content again.
  if (current.dataset.keep !== undefined) return;
  if (current.dataset.whole !== undefined && hasDirtyField(current)) {
    // The user is editing this field. Keep it, and flag it if the server's value has changed.
    current.classList.toggle('overtaken', baseValueOf(current) !== baseValueOf(incoming));
    return;
  }
  const previousText = current.dataset.mark !== undefined && current.textContent;
  const wasPristine = isEditable(current) && !isDirty(current);
  for (const { name, value } of [...incoming.attributes]) {
    if (!isUserState(current, name) && current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  for (const { name } of [...current.attributes]) {
    if (!isUserState(current, name) && !incoming.hasAttribute(name)) current.removeAttribute(name);
  }
  if (current.nodeName !== 'TEMPLATE') patchChildren(current, incoming);
  if (wasPristine && isDirty(current)) {
    if ('options' in current) for (const option of current.options) option.selected = option.defaultSelected;
    else current.value = current.defaultValue;
  }
  if (previousText !== false && previousText !== current.textContent) {
    current.classList.add('fresh');
    setTimeout(() => current.classList.remove('fresh'), 1600);
  }
}

/**
 * Removes an obsolete node, or flags it if it has unsaved input. Returns its next sibling.
 * @param {ChildNode} node
 */
function removeUnlessDirty(node) {
  const next = node.nextSibling;
  if (hasDirtyField(node)) /** @type {Element} */ (node).classList.add('overtaken');
  else node.remove();
  return next;
}

/**
 * @param {PageElement} current
 * @param {PageElement} incoming
 */
function patchChildren(current, incoming) {
  const isInUse = isListInUse(current);
  const incomingKeys = new Set([...incoming.childNodes].map(keyOf));
  let cursor = current.firstChild;
  for (const child of [...incoming.childNodes]) {
    // Remove obsolete nodes first, so that the remaining ones need not move.
    while (!isInUse && cursor && keyOf(cursor) && !incomingKeys.has(keyOf(cursor))) cursor = removeUnlessDirty(cursor);
    let match = cursor;
    while (match && !nodesMatch(match, child)) match = match.nextSibling;
    if (match) {
      patchNode(match, child);
      if (match === cursor) cursor = cursor.nextSibling;
      else if (!isInUse) current.insertBefore(match, cursor);
    } else if (isInUse) {
      deferredCount += isElement(child) ? 1 : 0;
    } else {
      current.insertBefore(document.importNode(child, true), cursor);
    }
  }
  while (!isInUse && cursor) cursor = removeUnlessDirty(cursor);
}

// --- Refreshing. --------------------------------------------------------------------------------------

let revision = root.dataset.edition;
let lastSeenAt = performance.now(); // time of the node's last response or heartbeat
const loadedAt = performance.now();
let requestedAt = -Infinity;
/** @type {number | undefined} */
let refreshTimer;
let isRefreshing = false;
let isSignedOut = false; // the session has ended
let currentStep = 0; // above 0 while the review of a form is shown in place of the form
const MIN_REFRESH_MS = 800; // coalesces a burst of changes into one request
const MAX_PAGE_AGE_MS = 10_000; // metrics change without a new revision, so refetch this often

function scheduleRefresh() {
  if (document.hidden || !revision) return;
  refreshTimer ??= setTimeout(refresh, Math.max(0, requestedAt + MIN_REFRESH_MS - performance.now()));
}

async function refresh() {
  refreshTimer = undefined;
  requestedAt = performance.now();
  if (isRefreshing) return scheduleRefresh();
  isRefreshing = true;
  try {
    const response = await fetch(root.dataset.source ?? location.href, { headers: { accept: 'text/html', 'x-refresh': '1' }, signal: AbortSignal.timeout(30_000) });
    if (response.redirected) return response.url.includes('/sign-in') ? handleSignOut() : location.replace(response.url);
    const page = new DOMParser().parseFromString(await response.text(), 'text/html');
    // Ignore temporary error responses, which have no revision.
    if (!page.documentElement.dataset.edition) return;
    if (isSignedOut) handleSignIn();
    revision = page.documentElement.dataset.edition;
    deferredCount = 0;
    lastSeenAt = renderedAt = performance.now();
    // A page that is expensive to render names the only element that is refreshed.
    const { part } = root.dataset;
    if (!part) document.title = page.title;
    localizeTimes(page);
    if (currentStep > 0) return;
    const shown = part ? document.getElementById(part) : document.body;
    const incoming = part ? page.getElementById(part) : page.body;
    if (shown && incoming) patchNode(shown, incoming);
    updateLegends();
    const newItemsButton = /** @type {HTMLElement | null} */ (document.querySelector('[data-new]'));
    if (newItemsButton) {
      newItemsButton.hidden = !deferredCount;
      newItemsButton.textContent = `${deferredCount} ${newItemsButton.dataset.new}`;
    }
    updateAges();
    updateSelectionCounts();
  } catch {
    // Missed heartbeats already reveal an unreachable node.
  } finally {
    isRefreshing = false;
  }
}

// --- Heartbeat stream: shows that the node is reachable and carries the current revision. --------------

/** @type {EventSource | undefined} */
let stream;
/** @type {number | undefined} */
let reconnectTimer;

function openStream() {
  stream?.close();
  clearTimeout(reconnectTimer);
  if (document.hidden || !revision || isSignedOut) return;
  stream = new EventSource('/live');
  stream.addEventListener('beat', (/** @type {MessageEvent<string>} */ heartbeat) => {
    lastSeenAt = performance.now();
    if (heartbeat.data !== revision || secondsSince(renderedAt) * 1000 >= MAX_PAGE_AGE_MS) scheduleRefresh();
  });
  // The node may have closed the stream because the session ended. A refresh detects that.
  stream.addEventListener('error', () => {
    scheduleRefresh();
    if (stream?.readyState === EventSource.CLOSED) reconnectTimer = setTimeout(openStream, 5000);
  });
}

/**
 * Reopens the stream and refreshes. A hidden tab only closes the stream, so it puts no load on the node.
 * @param {boolean} resetLastSeen
 */
function reconnect(resetLastSeen) {
  if (resetLastSeen) lastSeenAt = performance.now();
  openStream();
  scheduleRefresh();
}

/** @param {'lost' | 'signed-out'} id the ID of the banner's template */
function showBanner(id) {
  const main = document.getElementById('main');
  if (document.getElementById(`${id}-now`) || !main) return;
  const template = /** @type {HTMLTemplateElement} */ (document.getElementById(id));
  const banner = /** @type {Element} */ (document.importNode(template.content, true).firstElementChild);
  banner.id = `${id}-now`;
  main.prepend(banner);
}

function handleSignOut() {
  isSignedOut = true;
  stream?.close();
  document.getElementById('lost-now')?.remove();
  showBanner('signed-out');
}

// The user has signed in again in another tab.
function handleSignIn() {
  isSignedOut = false;
  document.getElementById('signed-out-now')?.remove();
  openStream();
}

function updateLiveStatus() {
  if (document.hidden || isSignedOut) return;
  updateAges();
  const silentSeconds = secondsSince(lastSeenAt);
  const indicator = /** @type {HTMLElement | null} */ (document.querySelector('#live .s'));
  const isLost = silentSeconds >= 10;
  if (indicator && silentSeconds >= 5) {
    indicator.className = 's stale js-only';
    indicator.textContent = formatDuration(silentSeconds) + indicator.dataset.old;
  }
  document.body.classList.toggle('lost', isLost);
  if (isLost) showBanner('lost');
  else document.getElementById('lost-now')?.remove();
  // A connection can die without an error event.
  if (isLost && silentSeconds % 10 === 0) reconnect(false);
  for (const time of document.querySelectorAll('[data-silent]')) time.textContent = formatDuration(silentSeconds);
  if (document.querySelector('[data-again]') && secondsSince(renderedAt) >= 1) scheduleRefresh();
  // This runs every second, so live values are fetched every two.
  if (document.querySelector('[data-live]') && !isRefreshing && performance.now() - Math.max(requestedAt, loadedAt) >= 1500) scheduleRefresh();
}

if (revision) {
  openStream();
  setInterval(updateLiveStatus, 1000);
  document.addEventListener('visibilitychange', () => reconnect(true));
}

// --- Forms, menus and keyboard shortcuts. -------------------------------------------------------------

// A sign-in link carries its secret in the URL fragment, which reaches no server or log. Copy it into
// the form but let the user submit it, so that a link preview cannot consume it.
const linkInput = /** @type {HTMLInputElement & { form: HTMLFormElement } | null} */ (document.querySelector('input[name="link"][required]'));
const secret = location.hash.slice(1);
if (linkInput && secret) {
  linkInput.value = secret;
  // Keep the secret across the redirect that follows a change of language or theme.
  const preferencesForm = /** @type {HTMLFormElement | null} */ (document.querySelector('form[action="/preferences"]'));
  if (preferencesForm) preferencesForm.action += location.hash;
  history.replaceState(null, '', location.pathname + location.search);
  for (const other of document.querySelectorAll('[data-without-link]')) other.remove();
  const button = /** @type {HTMLElement} */ (linkInput.form.querySelector('button'));
  button.classList.add('primary');
  button.focus();
}

// Reloading the response to a form must not send the form again.
if (root.dataset.source && !root.dataset.part) history.replaceState(null, '', root.dataset.source);

/** @param {string} name */
const checkboxesNamed = (name) => [.../** @type {NodeListOf<HTMLInputElement>} */ (document.querySelectorAll(`input[type=checkbox][name="${name}"]`))];

function updateSelectionCounts() {
  for (const counter of /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll('[data-count]'))) {
    const checkboxes = checkboxesNamed(/** @type {string} */ (counter.dataset.count));
    counter.textContent = String(checkboxes.filter((checkbox) => checkbox.checked).length);
  }
}

/** @param {Node | null} except the menu that contains this node stays open */
const closeMenus = (except = null) => {
  const menus = /** @type {NodeListOf<HTMLDetailsElement>} */ (document.querySelectorAll('.pop[open]'));
  for (const menu of menus) if (!menu.contains(except)) menu.open = false;
};

/**
 * Protects a field of a form from live updates, after an edit that leaves no text behind.
 * @param {Element} control
 */
const markTouched = (control) => control.closest('[data-whole]')?.setAttribute('data-touched', '');

/** @param {Element} row */
function clearRow(row) {
  for (const input of /** @type {NodeListOf<TextField>} */ (row.querySelectorAll('input, textarea'))) {
    input.value = '';
    input.removeAttribute('aria-invalid');
  }
}

// Adds and removes the rows of a list. Without script, the server adds a row and drops empty ones.
document.addEventListener('click', (event) => {
  const target = /** @type {Element} */ (event.target);
  const button = /** @type {HTMLButtonElement | null} */ (target.closest('[name="_row"], [data-remove-row]'));
  if (!button) return;
  event.preventDefault();
  markTouched(button);
  const fieldset = /** @type {Element} */ (button.closest('fieldset'));
  const rows = /** @type {Element} */ (fieldset.querySelector('.input-rows'));
  const lastRow = () => /** @type {Element} */ (rows.lastElementChild);
  if (button.name) clearRow(rows.appendChild(/** @type {Element} */ (lastRow().cloneNode(true))));
  else if (rows.children.length > 1) /** @type {Element} */ (button.parentElement).remove();
  else clearRow(rows);
  /** @type {HTMLElement} */ (lastRow().firstElementChild).focus();
});

// No page is cached, so Back from a Review page would load an empty form. Review is therefore shown in
// this document, and the form waits in memory: the history is written to disk, and must hold no secret.

/** @type {ChildNode[][]} the contents of `main` for each step */
const steps = [];

/** @param {number} next */
function showStep(next) {
  const main = /** @type {HTMLElement} */ (document.getElementById('main'));
  steps[currentStep] = [...main.childNodes];
  currentStep = next;
  main.replaceChildren(...steps[next]);
  scrollTo(0, 0);
}

/** @param {HTMLFormElement} form a form whose submission only leads to its review */
async function showReview(form) {
  const fields = /** @type {string[][]} */ ([...new FormData(form)]);
  const request = { method: 'POST', body: new URLSearchParams(fields), headers: { accept: 'text/html' } };
  const response = await fetch(/** @type {string} */ (form.getAttribute('action')), request).catch(() => undefined);
  const page = response?.ok && !response.redirected && new DOMParser().parseFromString(await response.text(), 'text/html');
  // An error, or the end of the session, gets a page of its own.
  if (!page) return HTMLFormElement.prototype.submit.call(form);
  localizeTimes(page);
  steps[currentStep + 1] = [...document.importNode(/** @type {HTMLElement} */ (page.getElementById('main')), true).childNodes];
  history.pushState({ step: currentStep + 1 }, '');
  showStep(currentStep + 1);
}

// A private key that is pasted in place of a public one is discarded before the form can send it.
document.addEventListener('submit', (event) => {
  const group = /** @type {HTMLFormElement} */ (event.target).querySelector('[data-private-key]');
  const field = group?.querySelector('textarea');
  const refusal = group?.querySelector('template');
  if (!field || !refusal || !/PuTTY-User-Key|BEGIN .*PRIVATE KEY/.test(field.value)) return;
  event.preventDefault();
  event.stopPropagation();
  // An empty field would remove the keys that the VM already has.
  field.value = field.defaultValue;
  field.ariaInvalid = 'true';
  group?.querySelector('.err')?.remove();
  field.nextElementSibling?.prepend(refusal.content.cloneNode(true));
  field.focus();
}, { capture: true });

let isLoadingReview = false;

document.addEventListener('submit', (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  if (form.dataset.draft === undefined || /** @type {HTMLButtonElement | null} */ (event.submitter)?.name) return;
  event.preventDefault();
  if (isLoadingReview) return;
  isLoadingReview = true;
  showReview(form).finally(() => { isLoadingReview = false; });
});

addEventListener('popstate', (/** @type {PopStateEvent & { state: { step: number } | null }} */ event) => {
  const step = event.state?.step ?? 0;
  if (step !== currentStep && steps[step]) showStep(step);
});

document.addEventListener('click', async (event) => {
  const target = /** @type {Element} */ (event.target);
  const copyButton = /** @type {HTMLElement & { dataset: { copy: string, done: string } } | null} */ (target.closest('[data-copy]'));
  if (copyButton) {
    const source = /** @type {Element} */ (document.getElementById(copyButton.dataset.copy));
    await navigator.clipboard.writeText(source.textContent);
    const label = /** @type {Text} */ (copyButton.lastChild);
    const previousText = label.nodeValue;
    label.nodeValue = copyButton.dataset.done;
    setTimeout(() => { label.nodeValue = previousText; }, 2000);
  }
  closeMenus(target);
  if (target.closest('[data-new]')) {
    /** @type {HTMLElement} */ (document.activeElement).blur();
    /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll('[data-calm]')).forEach((list) => delete list.dataset.calm);
    scheduleRefresh();
  }
});

document.addEventListener('change', (event) => {
  const target = /** @type {HTMLInputElement} */ (event.target);
  if (target.matches('[type=checkbox], [type=radio]')) markTouched(target);
  const filled = /** @type {HTMLInputElement | null} */ (document.getElementById(target.dataset.fills ?? ''));
  if (filled && target.value) [filled.value, target.value] = [target.value, ''];
  document.getElementById(target.dataset.clicks ?? '')?.click();
  if (target.dataset.all) checkboxesNamed(target.dataset.all).forEach((checkbox) => { checkbox.checked = target.checked; });
  updateSelectionCounts();
});

document.addEventListener('input', (event) => {
  const target = /** @type {TextField | HTMLSelectElement} */ (event.target);
  // Typing a custom value selects its radio button.
  const radio = /** @type {HTMLInputElement | null | undefined} */ (target.closest('.neither')?.querySelector('input[type=radio]'));
  if (radio) radio.checked = true;
  const list = document.getElementById(target.dataset.filters ?? '');
  const query = target.value.trim().toLowerCase();
  for (const item of list?.querySelectorAll('li') ?? []) {
    item.hidden = !item.textContent.toLowerCase().includes(query);
  }
  for (const details of list?.querySelectorAll('details') ?? []) details.open = query !== '';
});

// Pasted Join Information opens the join form at once. That page then fetches its own checks.
document.addEventListener('input', (event) => {
  const target = /** @type {TextField & { form: HTMLFormElement }} */ (event.target);
  const { inputType, data } = /** @type {InputEvent} */ (event);
  const isPasted = /^insertFrom/.test(inputType) || (data?.length ?? 0) > 40;
  if (target.dataset.sends === undefined || !isPasted) return;
  target.form.append(Object.assign(document.createElement('input'), { type: 'hidden', name: 'pasted', value: 'true' }));
  target.form.requestSubmit();
});

/** @param {HTMLFormElement} form a form without file inputs */
async function loadJoinChecks(form) {
  const checks = /** @type {Element} */ (document.getElementById('checks'));
  try {
    const fields = /** @type {string[][]} */ ([...new FormData(form)]);
    const response = await fetch('/join', { method: 'POST', body: new URLSearchParams(fields) });
    const page = new DOMParser().parseFromString(await response.text(), 'text/html');
    checks.replaceChildren(.../** @type {Element} */ (page.getElementById('checks')).childNodes);
  } catch {
    // The button that repeats the checks shows what went wrong.
    checks.replaceChildren();
  }
}

const deferredChecks = document.querySelector('[data-deferred]');
if (deferredChecks) loadJoinChecks(/** @type {HTMLFormElement} */ (deferredChecks.closest('form')));

document.addEventListener('submit', (event) => {
  const target = /** @type {HTMLFormElement} */ (event.target);
  const submitter = /** @type {HTMLButtonElement | null} */ (event.submitter);
  if (!target.dataset.steps || submitter?.name !== 'join') return;
  const progress = /** @type {Element} */ (document.getElementById(target.dataset.steps));
  const deadline = performance.now() + 60_000;
  const pollProgress = async () => {
    progress.innerHTML = await (await fetch('/joining')).text();
    if (performance.now() < deadline) setTimeout(pollProgress, 300);
  };
  pollProgress();
});

document.addEventListener('keydown', (event) => {
  const { key } = event;
  const target = /** @type {HTMLElement} */ (event.target);
  if (key === 'Escape') closeMenus();
  if (key === '/' && !target.closest('input, textarea, select')) {
    event.preventDefault();
    /** @type {HTMLElement | null} */ (document.querySelector('.find input'))?.focus();
  }
  const step = { ArrowDown: 1, ArrowUp: -1 }[key];
  if (step && target.closest('.tree')) {
    event.preventDefault();
    const allItems = /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll('.tree a, .tree summary'));
    const items = [...allItems].filter((item) => item.checkVisibility());
    items[items.indexOf(target) + step]?.focus();
  }
});

// A right click on a guest in the tree opens its menu. With Shift, it opens the browser's own.

document.addEventListener('contextmenu', async (event) => {
  const link = /** @type {HTMLElement | null} */ (/** @type {Element} */ (event.target).closest('[data-menu]'));
  const menu = document.getElementById('context-menu');
  if (!link || !menu || event.shiftKey) return;
  event.preventDefault();
  // Some systems send this event at the press of the button, whose release would dismiss the menu.
  const released = event.buttons ? new Promise((resolve) => { addEventListener('pointerup', () => setTimeout(resolve), { once: true }); }) : undefined;
  const query = new URLSearchParams({ back: location.pathname + location.search });
  const response = await fetch(`${link.dataset.menu}?${query}`, { headers: { accept: 'text/html' } }).catch(() => undefined);
  if (!response?.ok || response.redirected) return link.click();
  menu.replaceChildren(...new DOMParser().parseFromString(await response.text(), 'text/html').body.childNodes);
  await released;
  menu.togglePopover(true);
  const { left, bottom } = link.getBoundingClientRect();
  menu.style.left = `${Math.max(0, Math.min(Math.max(left, event.clientX), innerWidth - menu.offsetWidth))}px`;
  menu.style.top = `${Math.max(0, Math.min(bottom, innerHeight - menu.offsetHeight))}px`;
  /** @type {HTMLElement} */ (menu.firstElementChild).focus();
});

// The legend of a chart shows the values under the pointer, and otherwise the latest.

/**
 * The chart under the pointer, and the share of its width that is left of the pointer.
 * @type {{ chart: Element | null, share: number } | null | undefined}
 */
let hovered;

function updateLegends() {
  for (const chart of /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll('.chart'))) {
    /** @type {number | undefined} */
    let at;
    for (const legend of /** @type {NodeListOf<HTMLElement>} */ (chart.querySelectorAll('[data-values]'))) {
      const values = /** @type {string} */ (legend.dataset.values).split(' ');
      at = chart === hovered?.chart ? Math.min(values.length - 1, Math.floor(hovered.share * values.length)) : undefined;
      legend.textContent = /** @type {string} */ (values.at(at ?? -1));
    }
    const { start, step } = chart.dataset;
    const time = at === undefined ? undefined : (Number(start) + at * Number(step)) * 1000;
    const label = /** @type {Element} */ (chart.querySelector('[data-hovered]'));
    label.textContent = time ? `${axisTime.date.format(time)} ${axisTime.clock.format(time)}` : '';
  }
}

document.addEventListener('pointermove', ({ target, clientX }) => {
  const plot = /** @type {Partial<Element>} */ (target).closest?.('.chart > svg');
  if (!plot && !hovered) return;
  const box = plot?.getBoundingClientRect();
  hovered = plot && box && { chart: plot.parentElement, share: Math.max(0, (clientX - box.left) / box.width) };
  updateLegends();
});

// The bar at the bottom shows the tasks of all nodes. It loads by itself, so that no page waits for them.

const TASK_BAR_INTERVAL_MS = 10_000;
const RUNNING_TASK_INTERVAL_MS = 2000;
let isLoadingTasks = false;

async function loadTaskBar() {
  const bar = /** @type {HTMLDetailsElement | null} */ (document.querySelector('[data-tasks]'));
  if (!bar || document.hidden || isSignedOut || isLoadingTasks || (bar.dataset.tasks === 'open' && !bar.open)) return;
  isLoadingTasks = true;
  try {
    const response = await fetch(bar.open ? '/task-bar?open=1' : '/task-bar', { headers: { accept: 'text/html', 'x-refresh': '1' }, signal: AbortSignal.timeout(30_000) });
    if (!response.ok || response.redirected) return;
    const contents = new DOMParser().parseFromString(await response.text(), 'text/html');
    localizeTimes(contents);
    for (const id of ['task-summary', 'task-rows']) {
      patchChildren(/** @type {HTMLElement} */ (document.getElementById(id)), /** @type {HTMLElement} */ (contents.getElementById(id)));
    }
  } catch {
    // The page's own status reports a lost node.
  } finally {
    isLoadingTasks = false;
  }
}

loadTaskBar();
setInterval(loadTaskBar, TASK_BAR_INTERVAL_MS);
setInterval(() => {
  if (document.querySelector('[data-tasks="always"][open] [data-running], [data-tasks="always"] #task-summary [data-running]')) loadTaskBar();
}, RUNNING_TASK_INTERVAL_MS);
document.querySelector('[data-tasks]')?.addEventListener('toggle', loadTaskBar);
