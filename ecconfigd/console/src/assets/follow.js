// Shows the new lines of a log, or the new matches of a search, as they arrive. After an interruption it says so, and resumes by itself.
'use strict';

function followLog(table) {
  const KEPT_LINES = 5000;
  const RETRY_MS = 2000;
  const PROBE_MS = 10000;
  const LATE_MS = 60000;
  const button = Object.assign(document.createElement('button'), { type: 'button', textContent: 'Follow' });
  const headers = { 'content-type': 'application/json', 'x-csrf-token': document.body.dataset.csrf };
  const status = document.getElementById('following');
  const rows = table.tBodies[0];
  const view = table.parentElement;
  const isSearch = 'search' in table.dataset;
  const span = textContent => Object.assign(document.createElement('span'), { textContent });
  let following = null;

  function say(text, className) {
    if (status.textContent !== text) Object.assign(status, { textContent: text, className });
  }

  // This function and the next two write a line as `row.rs` does.
  function addRow({ time, node, line }) {
    const [, day, clock, zone] = time.match(/^(.*)T([\d:.]*)(.*)$/);
    const row = rows.appendChild(document.createElement('tr'));
    const stamp = Object.assign(document.createElement('time'), { dateTime: time });
    stamp.append(span(`${day} `), clock.slice(0, 12), span(` ${['Z', '+00:00'].includes(zone) ? 'UTC' : zone}`));
    row.insertCell().append(stamp);
    row.insertCell().textContent = node;
    const [host, text] = splitHeader(line) ?? [];
    const isNode = host === node || host?.split('.')[0] === node;
    Object.assign(row.insertCell(), host ? { title: line, textContent: isNode ? text : `${host} ${text}` } : { textContent: line });
  }

  // Returns the host and the text of a line of syslog.
  function splitHeader(line) {
    const inFile = /^(?:\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)|[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d) (\S+) (.*)$/s;
    return splitRfc5424(line) ?? line.match(inFile)?.slice(1);
  }

  function splitRfc5424(line) {
    const [, host, app, process, id, data, message] = line.match(/^<\d{1,3}>1 \S+ (\S+) (\S+) (\S+) (\S+) (-|.*?"\]) (.*)$/s) ?? [];
    if (!host) return null;
    const tag = app === '-' ? '' : `${app}${process === '-' ? '' : `[${process}]`}: `;
    return [host, [tag + message, ...[id, data].filter(field => field !== '-')].join(' ')];
  }

  function show(lines) {
    const isAtEnd = view.scrollTop + view.clientHeight > view.scrollHeight - 8;
    lines.forEach(addRow);
    if (rows.rows.length) document.getElementById('nothing')?.remove();
    for (let excess = rows.rows.length - KEPT_LINES; excess > 0; excess--) rows.firstElementChild.remove();
    if (isAtEnd) view.scrollTop = view.scrollHeight;
  }

  // Returns a test that each line of the page fails once. Two lines may be equal, also in their times.
  function newLineTest() {
    const shown = new Map();
    for (const { cells: [time, node, text] } of rows.rows) {
      const key = [time.firstChild.dateTime, node.textContent, text.title || text.textContent].join(' ');
      shown.set(key, (shown.get(key) ?? 0) + 1);
    }
    return ({ time, node, line }) => {
      const key = [time, node, line].join(' ');
      const left = shown.get(key);
      if (left) shown.set(key, left - 1);
      return !left;
    };
  }

  // In a busy log, the last match may be older than the lines that a stream begins with.
  async function repeatSearch() {
    const fresh = (await fetchPage(location.href)).getElementById('lines');
    if (!fresh) throw new Error('the search has failed');
    rows.replaceChildren(...fresh.tBodies[0].rows);
    view.scrollTop = view.scrollHeight;
    show([]);
  }

  async function send(command, timeout, waitS) {
    const response = await fetch('/api/v1/commands', {
      method: 'POST',
      headers: { ...headers, prefer: `wait=${waitS}` },
      body: JSON.stringify({ command, nodes: [table.dataset.manager], timeout }),
      signal: AbortSignal.timeout(PROBE_MS),
    }).catch(() => { throw new Error('the server does not answer'); });
    const answer = await response.json();
    if (!response.ok) throw Object.assign(new Error(answer.detail), { isFinal: [401, 403].includes(response.status) });
    return answer;
  }

  // A machine without power ends no stream, and looks like a quiet log.
  async function probe() {
    const answer = (await send(table.dataset.probe, '8s', 8)).answers?.[table.dataset.manager];
    if (!answer || answer.error) throw new Error(answer?.error || 'the node does not answer');
  }

  // Each stream begins with as many lines as the page keeps, so it has those of an interruption.
  async function readStream(signal) {
    await probe();
    if (isSearch) await repeatSearch();
    const { id } = await send(table.dataset.follow, '1h', 0);
    const address = `/api/v1/commands/${id}`;
    const stream = new EventSource(address);
    // A search without a match wants no line from before its time range.
    const oldest = Date.parse(rows.querySelector('time')?.dateTime) || (isSearch ? Date.now() - LATE_MS : 0);
    const isNew = newLineTest();
    let isFirst = true;
    let watchdog;
    try {
      await new Promise((resolve, reject) => {
        if (signal.aborted) return resolve();
        signal.onabort = resolve;
        say(`Following. New ${isSearch ? 'matches' : 'lines'} appear as they arrive.`, 'quiet');
        watchdog = setInterval(() => probe().catch(reject), PROBE_MS);
        stream.addEventListener('end', resolve);
        stream.addEventListener('error', () => reject(new Error('the connection to the server was lost')));
        stream.addEventListener('answer', event => {
          const { part = [], error } = JSON.parse(event.data);
          if (error) return reject(new Error(error));
          const start = isFirst ? part.findIndex(line => Date.parse(line.time) >= oldest) : 0;
          if (start < 0) return;
          show(part.slice(start).filter(isNew));
          isFirst = false;
        });
      });
    } finally {
      clearInterval(watchdog);
      stream.close();
      fetch(address, { method: 'DELETE', headers, keepalive: true }).catch(() => {});
    }
  }

  async function start() {
    following = new AbortController();
    const { signal } = following;
    button.textContent = 'Stop';
    view.scrollIntoView({ block: 'nearest' });
    say(`Connecting to ${table.dataset.manager} …`, 'quiet');
    while (!signal.aborted) {
      const error = await readStream(signal).then(() => null, error => error);
      if (error && !signal.aborted) {
        if (error.isFinal) stop();
        const next = error.isFinal ? 'Reload the page to log in again.' : `It resumes when ${table.dataset.manager} answers again.`;
        say(`Following has stopped: ${error.message}. ${next}`, 'note');
      }
      await new Promise(resolve => setTimeout(resolve, RETRY_MS));
    }
  }

  function stop() {
    following?.abort();
    following = null;
    button.textContent = 'Follow';
    say('', '');
  }

  button.addEventListener('click', () => (following ? stop() : start()));
  addEventListener('pagehide', stop);
  document.querySelector('form.filter').append(button);
  view.scrollTop = view.scrollHeight;
}

document.querySelectorAll('[data-follow]').forEach(followLog);
