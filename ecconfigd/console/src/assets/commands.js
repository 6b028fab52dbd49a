// Gives each command a button that copies it, and lets a command break only between its words.
'use strict';

function enhanceCommands(root) {
  for (const code of root.querySelectorAll('code.command')) {
    const line = code.textContent;
    // A browser would also break a line after each hyphen.
    const words = line.split(/( +)/).map(text => (text.trim() ? Object.assign(document.createElement('span'), { textContent: text }) : text));
    code.replaceChildren(...words);
    if (code.closest('a, button, summary')) continue;
    const button = Object.assign(document.createElement('button'), { type: 'button', className: 'copy', title: 'Copy' });
    button.setAttribute('aria-label', `Copy ${line}`);
    code.lastElementChild.append(button);
  }
}
enhanceCommands(document);

document.addEventListener('click', async ({ target: button }) => {
  if (!button.matches('button.copy')) return;
  const code = button.closest('code');
  try {
    await navigator.clipboard.writeText(code.textContent);
  } catch {
    // The browser refuses, so the user copies the selection.
    getSelection().selectAllChildren(code);
    return;
  }
  button.classList.add('copied');
  setTimeout(() => button.classList.remove('copied'), 2000);
});
