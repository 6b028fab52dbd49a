// Refreshes open pages, checks what is typed, and finds another server when this one ends. All pages work without it.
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

// On a phone the navigation is wider than the screen.
one('.top nav [aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'center' });

async function fetchPage(address, options = {}) {
  const response = await fetch(address, { ...options, headers: { accept: 'text/html' } });
  return new DOMParser().parseFromString(await response.text(), 'text/html');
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
    notice.replaceChildren('Your session has ended, so this page shows nothing new. ', link);
    notice.hidden = false;
    hasEnded = true;
    return false;
  }
  if (hasEnded || isOld) notice.hidden = true;
  hasEnded = false;
  isOld = parts.length > 0 && !parts.some(part => fresh.getElementById(part.id));
  if (isOld) {
    notice.textContent = `What is shown here is old: ${one('.problem p', fresh)?.textContent || fresh.title}`;
    notice.hidden = false;
    return true;
  }
  document.title = fresh.title;
  for (const part of parts) {
    const next = fresh.getElementById(part.id);
    const selection = getSelection();
    const isSelected = !selection.isCollapsed && part.contains(selection.anchorNode);
    const isUsed = part.contains(document.activeElement) && document.activeElement.closest('form');
    if (!next || isSelected || isUsed || next.innerHTML === part.innerHTML) continue;
    const open = [...part.querySelectorAll('details')].map(details => details.open);
    const focused = part.contains(document.activeElement) ? document.activeElement.getAttribute('href') : null;
    part.replaceWith(next);
    next.querySelectorAll('details').forEach((details, index) => { if (index < open.length) details.open = open[index]; });
    if (focused) one(`[href="${CSS.escape(focused)}"]`, next)?.focus();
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
    if (!document.hidden && !hasEnded) await refresh();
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

// The editor: keeps a draft, checks while its user types, and says when others commit to the file.
function edit(form) {
  const text = one('#text', form);
  const draft = `draft ${form.dataset.draft}`;
  const kept = localStorage.getItem(draft);
  const said = one('#said');
  let number = 0;

  async function check() {
    const own = ++number;
    const fields = new URLSearchParams(new FormData(form));
    fields.set('step', 'check');
    let fresh;
    try { fresh = await fetchPage(form.getAttribute('action'), { method: 'POST', body: fields }); } catch { return; }
    const results = one('#check', fresh);
    // A later check has overtaken this one, or the session has ended: then the next step says so.
    if (own !== number || !results) return;
    one('#check', form).replaceWith(results);
    said.textContent = one('.problem, .good', results)?.textContent || '';
  }

  let timer;
  form.addEventListener('input', event => {
    if (event.target === text) localStorage.setItem(draft, text.value);
    clearTimeout(timer);
    if (event.target.name !== 'message') timer = setTimeout(check, 400);
  });
  form.addEventListener('submit', event => {
    if (event.submitter?.value === 'commit') sessionStorage.setItem('committed', draft);
  });
  form.addEventListener('click', event => {
    const line = event.target.closest('[data-line]')?.dataset.line;
    if (!line) return;
    event.preventDefault();
    const before = text.value.split('\n').slice(0, line - 1).join('\n').length + (line > 1 ? 1 : 0);
    text.focus();
    text.setSelectionRange(before, before + text.value.slice(before).split('\n', 1)[0].length);
  });
  form.addEventListener('keydown', event => {
    if ((event.ctrlKey || event.metaKey) && event.key === 's') {
      event.preventDefault();
      check();
    }
  });

  if (kept !== null && kept !== text.value && one('#check > .empty', form)) {
    const offer = document.createElement('p');
    const take = Object.assign(document.createElement('button'), { type: 'button', textContent: 'Take it' });
    const drop = Object.assign(document.createElement('button'), { type: 'button', textContent: 'Discard it' });
    take.addEventListener('click', () => { text.value = kept; offer.remove(); check(); text.focus(); });
    drop.addEventListener('click', () => { localStorage.removeItem(draft); offer.remove(); text.focus(); });
    offer.className = 'note';
    offer.append('There is a text of yours that was not committed. ', take, ' ', drop);
    form.before(offer);
  } else if (kept === text.value) {
    localStorage.removeItem(draft);
  }

  // A new file has no commits to follow.
  if (!form.dataset.watch) return;
  const others = new EventSource(form.dataset.watch);
  others.addEventListener('revision', event => {
    const { author, revision } = JSON.parse(event.data);
    said.textContent = `${author.split(' <')[0]} has committed r${revision}, which changes this file.`;
    said.className = 'note';
    check();
  });
}

const committed = sessionStorage.getItem('committed');
if (committed && location.pathname.includes('/commit/')) {
  localStorage.removeItem(committed);
  sessionStorage.removeItem('committed');
}
const editor = one('form.editor');
if (editor) edit(editor);

// A log: shows new lines as they arrive.
function follow(table) {
  const button = Object.assign(document.createElement('button'), { type: 'button', textContent: 'Follow' });
  const headers = { 'content-type': 'application/json', 'x-csrf-token': document.body.dataset.csrf };
  const rows = one('tbody', table);
  const view = table.parentElement;
  let stop = null;

  function show(lines) {
    const isAtEnd = view.scrollTop + view.clientHeight > view.scrollHeight - 8;
    for (const { time, node, line } of lines) {
      const row = rows.insertRow();
      for (const text of [time.slice(0, 23).replace('T', ' '), node, line]) row.insertCell().textContent = text;
    }
    while (rows.rows.length > 5000) rows.deleteRow(0);
    if (isAtEnd) view.scrollTop = view.scrollHeight;
  }

  async function start() {
    const command = { command: table.dataset.follow, nodes: [table.dataset.manager], timeout: '1h' };
    const response = await fetch('/api/v1/commands', { method: 'POST', headers, body: JSON.stringify(command) });
    const answer = await response.json();
    if (!response.ok) throw new Error(answer.detail);
    const address = `/api/v1/commands/${answer.id}`;
    const stream = new EventSource(address);
    // It begins with the newest lines, which the page has already.
    rows.replaceChildren();
    view.scrollTop = view.scrollHeight;
    stream.addEventListener('answer', event => show(JSON.parse(event.data).part || []));
    stream.addEventListener('end', () => stop?.());
    button.textContent = 'Stop';
    stop = () => {
      stop = null;
      stream.close();
      button.textContent = 'Follow';
      fetch(address, { method: 'DELETE', headers, keepalive: true });
    };
  }

  button.addEventListener('click', () => {
    if (stop) stop();
    else start().catch(error => { button.textContent = error.message; });
  });
  addEventListener('pagehide', () => stop?.());
  one('form.filter').append(button);
  view.scrollTop = view.scrollHeight;
}
const lines = one('[data-follow]');
if (lines) follow(lines);
