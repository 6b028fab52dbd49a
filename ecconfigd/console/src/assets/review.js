// Forms that lead to a commit: checks them while their user works, and keeps the editor's text as a draft.
'use strict';

class Review {
  constructor(form, drafts) {
    this.form = form;
    this.number = 0;
    // What the server last sent for each part of the page.
    this.received = new Map();
    // The editor replaces these two.
    this.ownDrafts = () => [];
    this.onAnswer = () => {};
    form.addEventListener('input', ({ target }) => {
      if (!['text', 'to', 'node'].includes(target.name)) return;
      this.invalidate();
      this.timer = setTimeout(() => this.send('check'), 400);
    });
    form.addEventListener('submit', event => {
      const step = event.submitter?.value ?? 'check';
      this.isLeaving = step === 'commit' || new URL(form.action).origin !== location.origin;
      if (step === 'commit') drafts.expectCommit([...this.ownDrafts(), ...this.carried()]);
      if (this.isLeaving) return;
      event.preventDefault();
      this.send(step);
    });
    form.addEventListener('keydown', event => {
      if (!(event.ctrlKey || event.metaKey) || event.key !== 's') return;
      event.preventDefault();
      this.send('check');
    });
  }

  carried() {
    return new FormData(this.form).getAll('draft').map(json => JSON.parse(json));
  }

  carry(drafts) {
    this.form.querySelectorAll('[name=draft]').forEach(field => field.remove());
    this.form.prepend(...drafts.map(draft => make('input', { type: 'hidden', name: 'draft', value: JSON.stringify(draft) })));
  }

  // What the page shows is no longer what the form would send, so nothing may be decided by it.
  invalidate() {
    this.number += 1;
    clearTimeout(this.timer);
    this.disableDecisions(true);
    this.say('plain', 'Checking …');
  }

  disableDecisions(disabled) {
    const button = one(this.form.elements.text ? '[value=rebase]' : '[value=commit]', this.form);
    if (button) button.disabled = disabled;
  }

  say(tone, words) {
    if (one('#verdict').textContent === words) return;
    const verdict = make('span', {}, words);
    verdict.dataset.tone = tone;
    one('#verdict').replaceChildren(verdict);
    this.received.delete('verdict');
  }

  async send(step) {
    clearTimeout(this.timer);
    const own = ++this.number;
    const body = new URLSearchParams(new FormData(this.form));
    body.set('step', step);
    if (step === 'try') this.say('plain', 'The nodes are checking the change …');
    const fresh = await fetchPage(this.form.action, { method: 'POST', body }).catch(() => null);
    // A later request has overtaken this one.
    if (own !== this.number) return;
    if (!fresh || !one('#check', fresh)) {
      const reason = fresh && one('.problem p', fresh)?.textContent;
      this.say('bad', `The change was not checked: ${reason || 'the server does not answer'}.`);
      return;
    }
    ['check', 'verdict', 'steps', 'others', 'extent'].forEach(id => this.exchange(id, fresh));
    this.disableDecisions(false);
    one('#message').placeholder = one('#message', fresh).placeholder;
    this.onAnswer(step, one('form.review', fresh).elements);
    if (step === 'try') one('#check').scrollIntoView();
  }

  // A part that is the same stays, with its focus and choices.
  exchange(id, fresh) {
    const part = document.getElementById(id);
    const next = fresh.getElementById(id);
    if (!part || !next || (this.received.get(id) ?? part.innerHTML) === next.innerHTML) return;
    this.received.set(id, next.innerHTML);
    const focused = part.contains(document.activeElement) && document.activeElement.value;
    part.replaceChildren(...next.childNodes);
    if (focused) one(`[value="${CSS.escape(focused)}"]`, part)?.focus();
  }

  onAdd(action) {
    this.form.addEventListener('click', ({ target }) => {
      if (target.matches('button[value=add]') && this.form.reportValidity()) action();
    });
  }
}

class TextDraft {
  constructor(review, drafts) {
    const { form } = review;
    Object.assign(this, { review, drafts, fields: form.elements, code: new CodeArea(form.elements.text) });
    this.fields['draft-id'].value ||= crypto.randomUUID();
    // A returned form has the user's text. It is stored at the next edit only, since another site may have sent it.
    this.original = 'returned' in form.dataset ? null : this.read();
    review.ownDrafts = () => [this.read()];
    review.onAnswer = (step, fields) => {
      if (step === 'rebase') this.resolve(this.read(fields));
      this.markMistakes();
    };
    review.onAdd(() => { if (this.save(true)) location.assign(`${drafts.address}/change`); });
    form.addEventListener('input', ({ target }) => { if (['text', 'to'].includes(target.name)) this.save(); });
    form.addEventListener('click', event => {
      const line = event.target.dataset.line;
      if (!line) return;
      event.preventDefault();
      this.code.goTo(Number(line));
    });
    addEventListener('beforeunload', event => { if (this.isUnsaved && !review.isLeaving) event.preventDefault(); });
    addEventListener('storage', () => this.restore());
    addEventListener('pageshow', event => { if (event.persisted) this.restore(); });
    if (this.original) this.restore();
    this.markMistakes();
    // A new file has no commits to follow.
    if (form.dataset.watch) this.watch(form.dataset.watch);
  }

  read(fields = this.fields) {
    const { path, to, base, text } = fields;
    const name = to.value === path.value ? to.value : to.value.trim();
    return { id: fields['draft-id'].value, kind: 'edit', path: path.value, to: name, base: Number(base.value), text: text.value };
  }

  // Text and base only ever change together. A text on a newer base would undo the commits in between.
  write(draft) {
    for (const name of ['path', 'to', 'base', 'text']) this.fields[name].value = draft[name];
    this.code.update();
  }

  save(include = false) {
    if (this.fields.text.readOnly) return true;
    const draft = this.read();
    const compared = draft.path ? ['to', 'base', 'text'] : ['path', 'text'];
    const isUntouched = compared.every(name => draft[name] === this.original?.[name]);
    if (isUntouched && (draft.path || !include)) {
      this.drafts.remove(draft);
      return true;
    }
    // A reload finds the draft of a new file by its address.
    const query = `?draft=${encodeURIComponent(draft.id)}`;
    if (!draft.path && location.search !== query) history.replaceState(null, '', `${this.drafts.address}/edit${query}`);
    this.isUnsaved = !this.drafts.save({ ...draft, included: include || this.drafts.stored(draft)?.included });
    return !this.isUnsaved;
  }

  restore() {
    const { drafts, review } = this;
    const open = this.read();
    const stored = this.isUnsaved ? null : drafts.stored(open);
    const others = drafts.all().filter(draft => draft.included && drafts.key(draft) !== drafts.key(open));
    const isChanged = stored || others.length || review.carried().length;
    if (stored) this.adopt(stored);
    review.carry(others);
    drafts.mention(open);
    if (!isChanged) return;
    review.invalidate();
    review.timer = setTimeout(() => review.send('check'), document.hasFocus() ? 0 : 1000);
  }

  adopt(draft) {
    const discard = this.drafts.discardButton(draft, () => location.assign(location.pathname));
    if (draft.kind === 'edit') {
      this.write(draft);
      announce(`This is your draft, which you began on r${draft.base}. Later commits are merged with it. `, discard);
    } else if (draft.kind === 'rename') {
      this.fields.to.value = draft.to;
      this.save();
    } else {
      this.fields.text.readOnly = this.fields.to.readOnly = true;
      announce(`You have a draft that ${draft.kind}s this file. Commit or discard it before you edit the file. `, discard);
    }
  }

  resolve(merged) {
    const former = this.read();
    const included = this.drafts.stored(former)?.included;
    this.drafts.remove(former);
    this.write(merged);
    announce();
    this.save(included);
    this.fields.text.focus();
  }

  markMistakes() {
    this.code.mark(this.review.form.querySelectorAll('[data-line]'));
  }

  watch(address) {
    new EventSource(address).addEventListener('revision', event => {
      if (this.review.isLeaving) return;
      const { author, revision } = JSON.parse(event.data);
      announce(`${author.split(' <')[0]} has committed r${revision}, which changes this file.`);
      this.review.send('check');
    });
  }
}

function startReview(drafts) {
  const form = one('form.review');
  const review = form && new Review(form, drafts);
  if (form) drafts.keepChoices(form);
  if (one('#draft-list')) return listDrafts(drafts, review);
  if (form?.elements.text) return new TextDraft(review, drafts);
  addEventListener('pageshow', () => drafts.mention());
  review?.onAdd(() => {
    const [draft] = review.carried();
    const to = form.elements.to?.value.trim() ?? draft.to;
    if (draft.kind === 'rename' && to === draft.path) return form.elements.to.focus();
    if (drafts.add({ ...draft, to })) location.assign(`${drafts.address}/change`);
  });
}

// A directory is sent with the recent commits only, because its oldest entry may be far back in the history.
async function completeDirectory(link) {
  const rows = (await fetchPage(link.href)).querySelectorAll('.entries li');
  const byName = new Map([...rows].map(row => [row.firstChild.textContent, row]));
  for (const row of document.querySelectorAll('.entries li:not(:has(time))')) {
    row.append(...[...byName.get(row.firstChild.textContent)?.children ?? []].slice(1));
  }
  link.hidden = rows.length > 0;
}

Drafts.settleCommit();
if (one('#drafts')) startReview(new Drafts(one('#drafts')));
if (one('#older')) completeDirectory(one('#older'));
// The server's answer asks for the same, but the drafts must end even if there is no answer.
one('form[action="/logout"]')?.addEventListener('submit', () => localStorage.clear());
