// Makes a text area an editor for code: line numbers, mistakes at their lines, and indentation.
//
// The text area stays the browser's own, with its undo, search and input methods. Numbers and mistakes lie behind it.
'use strict';

const INVISIBLE = /(?![ \t])[\p{Cc}\p{Z}\p{Default_Ignorable_Code_Point}]/u;
// The lines that get a mark for such a character.
const INVISIBLE_LINES = 200;

class CodeArea {
  constructor(text) {
    this.text = text;
    this.numbers = make('div', { className: 'numbers', ariaHidden: 'true' });
    this.mistakes = make('div', { className: 'at-lines', ariaHidden: 'true' });
    text.before(this.mistakes, this.numbers);
    text.addEventListener('input', () => this.update());
    text.addEventListener('scroll', () => this.follow());
    text.addEventListener('pointerdown', () => { this.tabLeaves = false; });
    text.addEventListener('keydown', event => this.press(event));
    // A user who only tabs through the page is not caught, and changes nothing.
    let isTabbing = false;
    addEventListener('keydown', event => { isTabbing = event.key === 'Tab'; }, true);
    for (const kind of ['keyup', 'pointerdown']) addEventListener(kind, () => { isTabbing = false; }, true);
    text.addEventListener('focus', () => { this.tabLeaves = isTabbing; });
    this.update();
  }

  update() {
    const count = this.text.value.split('\n').length;
    if (count === this.count) return;
    this.count = count;
    this.numbers.textContent = Array.from({ length: count }, (_, index) => index + 1).join('\n');
    this.text.parentElement.style.setProperty('--digits', String(count).length);
    this.text.parentElement.style.setProperty('--lines', count);
    // They would be at the wrong lines until the next check.
    this.mistakes.replaceChildren();
    this.follow();
  }

  follow() {
    this.numbers.style.translate = this.mistakes.style.translate = `0 ${-this.text.scrollTop}px`;
    this.mistakes.style.textIndent = `${-this.text.scrollLeft}px`;
  }

  // `links` are the mistakes in the results of a check, the errors first.
  mark(links) {
    const lines = this.text.value.split('\n');
    const rows = new Map();
    const add = (index, className, message) => {
      if (rows.has(index)) return;
      const row = make('div', { className }, make('span', {}, lines[index]), message);
      row.style.setProperty('--line', index);
      rows.set(index, row);
    };
    for (const link of links) {
      const { line, message } = link.dataset;
      add(Math.min(line, lines.length) - 1, link.closest('.problem') ? 'is-error' : 'is-warning', message.split('\n')[0]);
    }
    for (const [index, line] of lines.entries()) {
      const found = rows.size < INVISIBLE_LINES && INVISIBLE.exec(line);
      if (!found) continue;
      const code = found[0].codePointAt(0).toString(16).toUpperCase().padStart(4, '0');
      add(index, 'is-warning', `invisible character U+${code} in column ${found.index + 1}`);
    }
    this.mistakes.replaceChildren(...rows.values());
  }

  goTo(line) {
    const { text } = this;
    const end = text.value.split('\n').slice(0, line).join('\n').length;
    text.setSelectionRange(end, end);
    text.focus();
    text.scrollTop = line * parseFloat(getComputedStyle(text).lineHeight) - text.clientHeight / 2;
    text.scrollIntoView({ block: 'center' });
  }

  press(event) {
    if (event.key === 'Shift') return;
    if (event.key !== 'Tab') {
      this.tabLeaves = event.key === 'Escape';
    } else if (!this.tabLeaves && !this.text.readOnly && !event.ctrlKey && !event.altKey && !event.metaKey) {
      event.preventDefault();
      this.indent(event.shiftKey);
    }
  }

  // The file's first indentation. YAML allows no tabs.
  unit() {
    const isYaml = /\.ya?ml(\.j2)?$/.test(this.text.form.elements.to.value);
    return this.text.value.match(/^(\t| {2,8}(?=\S))/m)?.[0] ?? (isYaml ? '  ' : '\t');
  }

  indent(isBack) {
    const { value, selectionStart: from, selectionEnd: to } = this.text;
    const unit = this.unit();
    if (from === to && !isBack) {
      this.replace(from, to, unit);
      return;
    }
    const start = value.slice(0, from).lastIndexOf('\n') + 1;
    const end = `${value}\n`.indexOf('\n', Math.max(from, to - 1));
    const leading = new RegExp(`^(\t| {1,${unit === '\t' ? 4 : unit.length}})`);
    const shift = line => (isBack ? line.replace(leading, '') : line && unit + line);
    const lines = value.slice(start, end).split('\n').map(shift).join('\n');
    const growth = lines.length - (end - start);
    if (!growth) return;
    this.replace(start, end, lines);
    const last = Math.max(start, to + growth);
    this.text.setSelectionRange(from === to ? last : start, last);
  }

  replace(start, end, replacement) {
    this.text.setSelectionRange(start, end);
    // Unlike `setRangeText`, this can be undone.
    document.execCommand('insertText', false, replacement);
  }
}
