// Reorders search results. mdBook has no weights for pages, and its scores favour the short sections of references.

function installRanking() {
  /**
   * The first match counts. Guides have the weight 1.
   * @type {[RegExp, number][]}
   */
  const WEIGHTS = [
    [/^CHANGELOG/, 0.1],
    [/^reference\/(cli\/|grpc\/|http-api|chart-values|kotlin-api)/, 0.25],
    [/^(CONTRIBUTING|testing)/, 0.4],
    [/^(reference|design)\//, 0.6],
  ];
  /**
   * Multiplies a section's score for each word of the query that it contains, and for each pair of adjacent words. A
   * pair in its heading counts twice.
   */
  const WORD_BOOST = 4;
  /** Multiplies the score of a section whose heading has the query, if the index omits a word such as "why". */
  const HEADING_BOOST = 16;
  /** Matches a query for a command, flag, key or method, whose reader wants that exact text. */
  const NAME = /^kindred |[-_./]|[a-z][A-Z]/;
  const original = elasticlunr.Index.prototype.search;

  const Match = { NONE: 0, MENTION: 1, SUBJECT: 2 };

  /** @type {(query: string, doc: SearchResult['doc']) => number} */
  const literalMatch = (query, { title, body }) => {
    // The configuration reference has `tokens.lifetime` as `#lifetime =` under `[tokens]`.
    const [, section, key] = /^(.+)\.(\w+)$/.exec(query) ?? [];
    if (key && body.includes(`[${section}]`) && body.includes(`#${key} =`)) return Match.SUBJECT;
    /** @param {string} text */
    const words = (text) => ` ${text.toLowerCase()} `.replace(/[\s./]+/g, ' ');
    if (words(title).includes(words(query))) return Match.SUBJECT;
    return `${title} ${body}`.toLowerCase().includes(query.toLowerCase()) ? Match.MENTION : Match.NONE;
  };

  /**
   * The index does not know the order of words, by which "single server" differs from "single sign-on server".
   * @type {(query: string, text: string) => number}
   */
  const adjacentPairs = (query, text) => {
    const plain = text.toLowerCase().replace(/\s+/g, ' ');
    const words = query.toLowerCase().trim().split(/\s+/);
    return words.slice(1).filter((word, index) => plain.includes(`${words[index]} ${word}`)).length;
  };

  /**
   * The index splits words only at spaces and hyphens, so it misses `signOut` in `kindred.signOut(account)`.
   * @type {(query: string, found: SearchResult[]) => SearchResult[]}
   */
  const addSubstringMatches = (query, found) => {
    const refs = new Set(found.map(({ ref }) => ref));
    const missed = Object.entries(search.index.documentStore.docs).filter(
      ([ref, doc]) => !refs.has(ref) && literalMatch(query, doc) !== Match.NONE,
    );
    return [...found, ...missed.map(([ref, doc]) => ({ ref, doc, score: found.at(-1)?.score ?? 1 }))];
  };

  /** @type {(query: string, options: object) => SearchResult[]} */
  elasticlunr.Index.prototype.search = function (query, options) {
    /** @param {string} words */
    const find = (words) => original.call(this, words, options);
    const sectionsByWord = elasticlunr.tokenizer(query).map((word) => new Set(find(word).map(({ ref }) => ref)));
    const hasOmittedWord = sectionsByWord.some(({ size }) => size === 0);
    const results = addSubstringMatches(query, find(query)).map((result) => ({
      ...result,
      match: literalMatch(query, result.doc),
    }));
    for (const result of results) {
      const url = search.doc_urls[Number(result.ref)] ?? '';
      const weight = WEIGHTS.find(([pages]) => pages.test(url))?.[1] ?? 1;
      const words = sectionsByWord.filter((sections) => sections.has(result.ref)).length;
      const headingBoost = hasOmittedWord && result.match === Match.SUBJECT ? HEADING_BOOST : 1;
      const pairs = 2 * adjacentPairs(query, result.doc.title) + adjacentPairs(query, result.doc.body);
      result.score *= weight * WORD_BOOST ** (words + pairs) * headingBoost;
    }
    const isName = NAME.test(query);
    return results.sort((a, b) => (isName ? b.match - a.match : 0) || b.score - a.score);
  };
}

// A URL with a query is searched as soon as the index has loaded, which can be before mdBook's `additional-js` runs.
// head.hbs therefore loads this file, and the capturing listener runs before mdBook's own.
document.addEventListener(
  'load',
  ({ target }) => {
    if (target instanceof Element && target.id === 'mdbook-search-index') installRanking();
  },
  { capture: true },
);
