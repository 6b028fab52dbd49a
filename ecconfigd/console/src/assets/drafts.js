// Drafts in the browser's storage, and the page that lists them. `configuration/draft.rs` has their fields; `included`
// says whether a draft is part of the user's change. Each belongs to one account, repository and file.
'use strict';

function make(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

// Shows a notice above the form.
function announce(...parts) {
  one('#said').className = parts.length ? 'note' : '';
  one('#said').replaceChildren(...parts);
}

class Drafts {
  constructor(notice) {
    this.notice = notice;
    this.prefix = `drafts ${JSON.stringify([notice.dataset.account, notice.dataset.repo])} `;
    this.choicesKey = `choices of ${this.prefix}`;
    this.address = `/configuration/${notice.dataset.repo}`;
  }

  key(draft) {
    return this.prefix + (draft.path ? `file ${draft.path}` : `new ${draft.id}`);
  }

  stored(draft) {
    return JSON.parse(localStorage.getItem(this.key(draft)));
  }

  all() {
    const keys = Object.keys(localStorage).filter(key => key.startsWith(this.prefix));
    return keys.map(key => JSON.parse(localStorage.getItem(key))).sort((a, b) => a.to.localeCompare(b.to));
  }

  // Returns whether the browser had space for it.
  save(draft) {
    try {
      localStorage.setItem(this.key(draft), JSON.stringify(draft));
      return true;
    } catch {
      announce(`This browser has no space for a draft of ${draft.to}. Commit your other drafts first, or use eccfg commit.`);
      return false;
    }
  }

  // Makes a deletion, rename or upload part of the change.
  add(draft) {
    if (this.stored(draft) && !confirm(`Replace your draft of ${draft.path}?`)) return false;
    return this.save({ ...draft, included: true });
  }

  remove(draft) {
    localStorage.removeItem(this.key(draft));
  }

  discardButton(draft, then) {
    const onclick = () => {
      if (!confirm(`Discard your draft of ${draft.to}?`)) return;
      this.remove(draft);
      then();
    };
    return make('button', { type: 'button', onclick }, 'Discard draft…');
  }

  // Says which drafts there are besides the one in the editor.
  mention(open) {
    const others = this.all().filter(draft => !open || this.key(draft) !== this.key(open));
    const included = open ? others.filter(draft => draft.included) : [];
    const count = list => `${list.length} ${open ? 'other ' : ''}draft${list.length === 1 ? '' : 's'}`;
    const words = included.length ? `This file is committed together with ${count(included)}. ` : `You have ${count(others)}. `;
    this.notice.replaceChildren(words, make('a', { href: `${this.address}/change` }, 'Review your change'));
    this.notice.hidden = !others.length;
  }

  // The message and the time for a confirmation go from form to form, until a commit or the end of all drafts.
  keepChoices(form) {
    if (!this.all().length) localStorage.removeItem(this.choicesKey);
    const fields = ['message', 'confirm'].map(name => form.elements[name]).filter(Boolean);
    const kept = JSON.parse(localStorage.getItem(this.choicesKey)) ?? {};
    for (const field of fields) {
      field.value ||= kept[field.name] ?? '';
      field.addEventListener('input', () => {
        kept[field.name] = field.value;
        localStorage.setItem(this.choicesKey, JSON.stringify(kept));
      });
    }
  }

  // The drafts end when the server leads to their commit, unless they were edited meanwhile.
  expectCommit(drafts) {
    sessionStorage.setItem('committing', JSON.stringify(drafts.map(draft => [this.key(draft), draft])));
    sessionStorage.setItem('choices', this.choicesKey);
  }

  static settleCommit() {
    // The login in between sends the same form again.
    if (!document.body.dataset.csrf) return;
    const sent = JSON.parse(sessionStorage.getItem('committing')) ?? [];
    sessionStorage.removeItem('committing');
    const wasLed = performance.getEntriesByType('navigation')[0]?.redirectCount > 0;
    if (!wasLed || !/^\/configuration\/[^/]+\/commit\//.test(location.pathname)) return;
    if (sent.length) localStorage.removeItem(sessionStorage.getItem('choices'));
    for (const [key, draft] of sent) {
      const stored = JSON.parse(localStorage.getItem(key));
      if (['kind', 'to', 'text'].every(field => stored?.[field] === draft[field])) localStorage.removeItem(key);
    }
  }
}

// The page "Your change".
function listDrafts(drafts, review) {
  const list = one('#draft-list');
  const states = { edit: 'changed', upload: 'uploaded', rename: 'renamed', delete: 'deleted' };

  function row(draft) {
    const box = make('input', { type: 'checkbox', checked: Boolean(draft.included) });
    box.addEventListener('change', () => {
      drafts.save({ ...draft, included: box.checked });
      check();
    });
    const path = draft.path.split('/').map(encodeURIComponent).join('/');
    const href = `${drafts.address}/edit${path ? `/${path}?draft=kept` : `?draft=${encodeURIComponent(draft.id)}`}`;
    const name = draft.path && draft.path !== draft.to ? `${draft.path} → ${draft.to}` : draft.to || '(no name)';
    return make('li', {},
      make('label', { className: 'subject' }, box, ' ', name),
      make('span', { className: 'badge' }, draft.path ? states[draft.kind] : 'new'),
      draft.kind === 'edit' ? make('a', { href }, 'Edit') : '',
      drafts.discardButton(draft, show));
  }

  function check() {
    const included = drafts.all().filter(draft => draft.included);
    review.carry(included);
    review.form.hidden = !included.length;
    one('#none-included').hidden = list.hidden || included.length > 0;
    review.invalidate();
    if (included.length) review.send('check');
  }

  function show() {
    list.replaceChildren(...drafts.all().map(row));
    list.hidden = !list.children.length;
    one('#no-drafts').hidden = !list.hidden;
    check();
  }

  const inBase64 = file => new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(reader.result.split('base64,')[1] ?? '');
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(file);
  });

  async function upload(files) {
    announce();
    const directory = one('#directory').value.trim().split('/').filter(Boolean);
    try {
      const response = await fetch(`/api/v1/repos/${drafts.notice.dataset.repo}/head`);
      const head = await response.json();
      if (!response.ok) throw new Error(head.detail);
      for (const file of files) {
        const path = [...directory, file.name].join('/');
        // No browser stores more, and reading a huge file would freeze the page.
        if (file.size > 3 << 20) throw new Error(`${file.name} is larger than 3 MiB. Commit it with eccfg or git.`);
        drafts.add({ kind: 'upload', path, to: path, base: head.revision, text: await inBase64(file) });
      }
    } catch (error) {
      announce(`The upload stopped: ${error.message}`);
    }
    one('#upload').value = '';
    show();
  }

  one('#upload').addEventListener('change', event => upload([...event.target.files]));
  one('.upload').addEventListener('dragover', event => event.preventDefault());
  one('.upload').addEventListener('drop', event => {
    event.preventDefault();
    upload([...event.dataTransfer.files]);
  });
  addEventListener('storage', show);
  addEventListener('pageshow', show);
}
