// mdBook highlights each word of a query wherever its letters occur, so "a" would mark most of a page. Here the words
// that the index omits are not highlighted, and the others only where a word begins with them.

/** @param {string} word */
function isIndexed(word) {
  return Boolean(elasticlunr.stopWordFilter(word.toLowerCase()));
}

/** A result's excerpt emphasizes the words whose stem begins with a stem of the query. */
function adjustExcerpts() {
  const stem = elasticlunr.stemmer;
  let omitted = 0;
  elasticlunr.stemmer = (word) => (isIndexed(word) ? stem(word) : ` ${omitted++} `);
}

function adjustPageMarks() {
  Mark = new Proxy(Mark, {
    construct(Original, [content]) {
      const marker = new Original(content);
      marker.mark = (words, options) => {
        const patterns = words.filter(isIndexed).map((word) => word.replace(/[\\^$.*+?()[\]{}|/]/g, '\\$&'));
        if (patterns.length > 0) marker.markRegExp(new RegExp(`(?<![a-z0-9])(?:${patterns.join('|')})`, 'gi'), options);
      };
      return marker;
    },
  });
}

// mdBook's searcher.js marks the page as soon as it runs, which is right after elasticlunr and mark.js have loaded.
document.addEventListener(
  'load',
  ({ target }) => {
    if (!(target instanceof HTMLScriptElement) || !/\/mark-\w+\.min\.js$/.test(target.src)) return;
    adjustExcerpts();
    adjustPageMarks();
  },
  { capture: true },
);
