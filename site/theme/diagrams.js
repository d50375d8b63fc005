// Draws the page's Mermaid blocks, and again when the theme changes. Other pages do not load the library.
(() => {
  /** A diagram that would have to shrink further to fit scrolls instead, so that its text stays legible. */
  const SCALE_MIN = 0.65;
  const root = document.documentElement;

  const diagrams = [...document.querySelectorAll('pre:has(> .language-mermaid)')].map((block) => {
    const figure = Object.assign(document.createElement('figure'), { className: 'diagram', ariaBusy: 'true' });
    block.replaceWith(figure);
    figure.append(block);
    return { figure, code: block.querySelector('code')?.textContent ?? '' };
  });
  if (diagrams.length === 0) return;

  let drawnScheme = '';
  let hasReaderMoved = false;
  for (const type of ['wheel', 'pointerdown', 'keydown']) {
    addEventListener(type, () => (hasReaderMoved = true), { once: true, passive: true });
  }

  async function draw() {
    const { colorScheme, fontFamily, backgroundColor } = getComputedStyle(root);
    if (colorScheme === drawnScheme) return;
    drawnScheme = colorScheme;
    mermaid.initialize({
      startOnLoad: false,
      suppressErrorRendering: true,
      theme: colorScheme === 'dark' ? 'dark' : 'neutral',
      fontFamily,
      themeVariables: {
        fontFamily,
        edgeLabelBackground: backgroundColor,
        clusterBkg: backgroundColor,
        actorLineColor: '#8886',
      },
      flowchart: { nodeSpacing: 25, padding: 10 },
      sequence: { actorMargin: 10, width: 80, height: 45, diagramMarginX: 5 },
    });
    for (const [index, { figure, code }] of diagrams.entries()) {
      try {
        figure.innerHTML = (await mermaid.render(`diagram-${colorScheme}-${index}`, code)).svg;
        const svg = figure.querySelector('svg');
        svg?.style.setProperty('min-width', `${svg.viewBox.baseVal.width * SCALE_MIN}px`);
      } catch (error) {
        reportError(error);
      }
      figure.removeAttribute('aria-busy');
    }
  }

  async function start() {
    // Mermaid measures the labels, so it needs their font.
    let drawing = document.fonts.ready.then(draw);
    new MutationObserver(() => (drawing = drawing.then(draw))).observe(root, { attributeFilter: ['class'] });
    await drawing;
    // The diagrams have moved the heading that the URL names.
    if (!hasReaderMoved) document.querySelector(':target')?.scrollIntoView();
  }

  const script = document.createElement('script');
  script.src = `${path_to_root}mermaid/mermaid.js`;
  script.onload = start;
  document.head.append(script);
})();
