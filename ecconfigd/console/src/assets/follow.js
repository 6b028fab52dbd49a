// Shows the new lines of a log as they arrive. After an interruption it says so, and resumes by itself.
'use strict';

function followLog(table) {
  const KEPT_LINES = 5000;
  const RETRY_MS = 2000;
  const PROBE_MS = 10000;
  const button = Object.assign(document.createElement('button'), { type: 'button', textContent: 'Follow' });
  const headers = { 'content-type': 'application/json', 'x-csrf-token': document.body.dataset.csrf };
  const status = document.getElementById('following');
  const rows = table.tBodies[0];
  const view = table.parentElement;
  let following = null;

  function say(text, className) {
    if (status.textContent !== text) Object.assign(status, { textContent: text, className });
  }

  // As the server writes the time of a line.
  function shortTime(time) {
    const [, day, clock, zone] = time.match(/^(.*)T([\d:.]*)(.*)$/);
    return `${day} ${clock.slice(0, 12)} ${['Z', '+00:00'].includes(zone) ? 'UTC' : zone}`;
  }

  function show(lines, isFirst) {
    const isAtEnd = view.scrollTop + view.clientHeight > view.scrollHeight - 8;
    if (isFirst) rows.replaceChildren();
    document.getElementById('nothing')?.remove();
    for (const { time, node, line } of lines) {
      const row = rows.appendChild(document.createElement('tr'));
      row.insertCell().append(Object.assign(document.createElement('time'), { dateTime: time, textContent: shortTime(time) }));
      for (const text of [node, line]) row.insertCell().textContent = text;
    }
    for (let excess = rows.rows.length - KEPT_LINES; excess > 0; excess--) rows.firstElementChild.remove();
    if (isAtEnd) view.scrollTop = view.scrollHeight;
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

  // Each stream begins with as many lines as the page keeps, so it has those of an interruption, and none twice.
  async function readStream(signal) {
    await probe();
    const { id } = await send(table.dataset.follow, '1h', 0);
    const address = `/api/v1/commands/${id}`;
    const stream = new EventSource(address);
    const oldest = Date.parse(rows.querySelector('time')?.dateTime) || 0;
    let isFirst = true;
    let watchdog;
    try {
      await new Promise((resolve, reject) => {
        if (signal.aborted) return resolve();
        signal.onabort = resolve;
        say('Following. New lines appear as they arrive.', 'quiet');
        watchdog = setInterval(() => probe().catch(reject), PROBE_MS);
        stream.addEventListener('end', resolve);
        stream.addEventListener('error', () => reject(new Error('the connection to the server was lost')));
        stream.addEventListener('answer', event => {
          const { part = [], error } = JSON.parse(event.data);
          if (error) return reject(new Error(error));
          const start = isFirst ? part.findIndex(line => Date.parse(line.time) >= oldest) : 0;
          if (start < 0) return;
          show(part.slice(start), isFirst);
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
