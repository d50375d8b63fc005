// Adjusts mdBook's controls for keyboards and phones.
(() => {
  // One light theme and one dark theme are enough. Hidden entries would stop the arrow keys, so they are removed.
  // mdBook needs the entry of the current theme, which another book on the same host may have chosen.
  for (const theme of ['rust', 'coal', 'ayu']) {
    if (document.documentElement.classList.contains(theme)) continue;
    document.getElementById(`mdbook-theme-${theme}`)?.parentElement?.remove();
  }
  document.getElementById('mdbook-theme-navy')?.replaceChildren('Dark');

  // In a wide table or code block, these keys must scroll, and not turn the page.
  for (const box of document.querySelectorAll('pre > code, .table-wrapper, .diagram')) {
    if (!(box instanceof HTMLElement)) continue;
    const isWide = () => box.scrollWidth > box.clientWidth;
    new ResizeObserver(() => (box.tabIndex = isWide() ? 0 : -1)).observe(box);
    box.addEventListener('keydown', (event) => {
      if (isWide() && ['ArrowLeft', 'ArrowRight'].includes(event.key)) event.stopPropagation();
    });
  }

  // mdBook searches when a key is released, which misses pasted and dictated text.
  const searchbar = document.getElementById('mdbook-searchbar');
  searchbar?.addEventListener('input', () => searchbar.dispatchEvent(new KeyboardEvent('keyup')));

  // The sidebar's button is a label, which the keyboard cannot reach.
  const toggle = document.getElementById('mdbook-sidebar-toggle');
  if (!toggle) return;
  Object.assign(toggle, { tabIndex: 0, role: 'button' });
  toggle.addEventListener('keydown', (event) => {
    if (event.key !== 'Enter' && event.key !== ' ') return;
    event.preventDefault();
    toggle.click();
  });

  // Below this width the sidebar pushes the page off the screen, and a link within the page would leave it there.
  document.getElementById('mdbook-sidebar')?.addEventListener('click', ({ target }) => {
    const isHeading = target instanceof Element && target.closest('a[href^="#"]');
    if (isHeading && matchMedia('(width < 620px)').matches) toggle.click();
  });
})();
