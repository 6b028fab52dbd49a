// Refreshes open pages, and finds another server when this one ends. All pages work without it.
'use strict';

const one = (selector, root = document) => root.querySelector(selector);
const servers = (document.body.dataset.servers || '').split(' ').filter(server => server && server !== location.origin);

// A link that logs in once has its secret behind `#`, which browsers do not send.
if (location.pathname === '/login' && location.hash.length > 40) {
  const form = document.createElement('form');
  const secret = document.createElement('input');
  Object.assign(form, { method: 'post', action: '/login/link' });
  Object.assign(secret, { type: 'hidden', name: 'secret', value: location.hash.slice(1) });
  history.replaceState(null, '', '/login');
  form.append(secret);
  document.body.append(form);
  form.submit();
}

async function fetchPage(address, options = {}) {
  const response = await fetch(address, { ...options, headers: { accept: 'text/html' } });
  const page = new DOMParser().parseFromString(await response.text(), 'text/html');
  enhanceCommands(page);
  return page;
}

// Tells a focused element from all others. The buttons of two rows may differ only in their forms.
function identity(element) {
  const form = element.form ? `${element.form.getAttribute('action')}?${new URLSearchParams(new FormData(element.form))}` : '';
  return [element.tagName, element.getAttribute('href'), element.value, element.textContent, element.ariaLabel, form].join(' ');
}

// Exchanges the parts of the page that have changed. What is open, focused or selected stays so. Returns
// whether the session goes on. If not, the page stays, with what its user has written.
let hasEnded = false;
// The page itself has a problem, and shows what it had before.
let isOld = false;
async function exchange() {
  const parts = [...document.querySelectorAll('[data-live]')];
  if (!parts.length && !one('form.editor')) return true;
  let fresh;
  try {
    fresh = await fetchPage(location.href, { signal: AbortSignal.timeout(30000) });
  } catch (error) {
    // A machine without power ends no connection.
    if (error.name === 'TimeoutError') leave();
    return true;
  }
  const notice = one('#offline');
  if (one('form.login', fresh)) {
    const link = document.createElement('a');
    Object.assign(link, { href: location.pathname + location.search, textContent: 'Log in again' });
    notice.replaceChildren('Your session has ended, so this page is no longer updated. ', link);
    notice.hidden = false;
    hasEnded = true;
    return false;
  }
  if (hasEnded || isOld) notice.hidden = true;
  hasEnded = false;
  isOld = parts.length > 0 && !parts.some(part => fresh.getElementById(part.id));
  if (isOld) {
    notice.textContent = `This page is out of date: ${one('.problem p', fresh)?.textContent || fresh.title}`;
    notice.hidden = false;
    return true;
  }
  document.title = fresh.title;
  for (const part of parts) {
    const next = fresh.getElementById(part.id);
    const selection = getSelection();
    const isSelected = !selection.isCollapsed && part.contains(selection.anchorNode);
    const isUsed = part.contains(document.activeElement) && document.activeElement.matches('input, select, textarea');
    const isChosen = [...part.querySelectorAll('select')].some(select => select.selectedIndex > 0 && select.form?.contains(document.activeElement));
    if (!next || isSelected || isUsed || isChosen || next.innerHTML === part.innerHTML) continue;
    const keyOf = (details, index) => details.dataset.key ?? index;
    const open = new Map([...part.querySelectorAll('details')].map((details, index) => [keyOf(details, index), details.open]));
    const scrolled = [...part.querySelectorAll('.scroll[id]')].map(view => [view.id, view.scrollLeft, view.scrollTop]);
    const focused = part.contains(document.activeElement) ? identity(document.activeElement) : null;
    part.replaceWith(next);
    next.querySelectorAll('details').forEach((details, index) => { details.open = open.get(keyOf(details, index)) ?? details.open; });
    for (const [id, left, top] of scrolled) document.getElementById(id)?.scrollTo(left, top);
    if (focused) [...next.querySelectorAll('a, button, summary, [tabindex]')].find(other => identity(other) === focused)?.focus({ preventScroll: true });
  }
  return true;
}

// One at a time: nodes may answer slowly while much changes. A change meanwhile causes one more.
let refreshing = null;
let isWanted = false;
function refresh() {
  isWanted = true;
  refreshing ??= (async () => {
    try {
      let goesOn = true;
      while (isWanted) {
        isWanted = false;
        goesOn = await exchange();
      }
      return goesOn;
    } finally {
      refreshing = null;
    }
  })();
  return refreshing;
}

// One stream for each visible page. Hidden ones have none, so that a dozen tabs cost no more than one.
let stream = null;
function listen() {
  stream?.close();
  stream = null;
  if (document.hidden || !one('[data-live], form.editor')) return;
  stream = new EventSource('/live');
  // What only nodes know changes without an event, and is costly to ask for.
  stream.addEventListener('changed', () => { if (one('[data-live=""], form.editor')) refresh(); });
  stream.addEventListener('error', leave);
}

function leave() {
  if (!stream) return;
  stream.close();
  stream = null;
  setTimeout(findServer, 300);
}

// The servers do not know what other programs do, so pages about those are read again from time to time.
function repeat() {
  const every = one('[data-every]')?.dataset.every;
  if (!every) return;
  setTimeout(async () => {
    // A restart goes from node to node only while its page is read.
    if ((!document.hidden || one('[data-also-hidden]')) && !hasEnded) await refresh();
    repeat();
  }, every * 1000);
}
repeat();

async function isReady(server) {
  try {
    return (await fetch(`${server}/readyz`, { cache: 'no-store', signal: AbortSignal.timeout(3000) })).ok;
  } catch {
    return false;
  }
}

async function findServer() {
  const notice = one('#offline');
  if (await isReady('')) {
    notice.hidden = true;
    // Changes without a stream are seen first. A session that has ended gets no other stream.
    setTimeout(async () => { if (await refresh()) listen(); }, 1000);
    return;
  }
  notice.textContent = `${document.body.dataset.node} does not answer. Looking for another server …`;
  notice.hidden = false;
  for (const server of servers) {
    if (!await isReady(server)) continue;
    const editor = one('form.editor');
    if (!editor) {
      location.replace(server + location.pathname + location.search);
      return;
    }
    // An unfinished text goes along, when its author is ready.
    const button = document.createElement('button');
    button.textContent = 'Continue with your text';
    button.addEventListener('click', () => {
      editor.action = server + new URL(editor.getAttribute('action'), location.href).pathname;
      editor.requestSubmit(one('[value=check]', editor));
    });
    notice.replaceChildren(`${document.body.dataset.node} does not answer, and ${new URL(server).host} does. `, button);
    return;
  }
  setTimeout(findServer, 2000);
}

document.addEventListener('visibilitychange', () => {
  listen();
  if (!document.hidden) refresh();
});
addEventListener('pageshow', listen);

// Charts show the values under the pointer at once, and on touch. Without scripts, browsers show the same text later.
const readout = Object.assign(document.createElement('div'), { className: 'readout', hidden: true });
document.body.append(readout);
function showValues(event) {
  const slot = event.target.closest?.('.chart .slot');
  readout.hidden = !slot;
  if (!slot) return;
  slot.dataset.values ??= slot.removeChild(slot.firstChild).textContent;
  readout.textContent = slot.dataset.values;
  const rightmost = document.documentElement.clientWidth - readout.offsetWidth - 8;
  readout.style.left = `${Math.max(8, Math.min(event.pageX + 12, rightmost))}px`;
  readout.style.top = `${event.pageY - readout.offsetHeight - 12}px`;
}
for (const type of ['pointermove', 'pointerdown']) document.addEventListener(type, showValues);
addEventListener('resize', () => { readout.hidden = true; });
