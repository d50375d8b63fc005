// What the scripts in theme/ use of the globals of mdBook and Mermaid.

declare const path_to_root: string;

declare const search: { doc_urls: string[]; index: { documentStore: { docs: Record<string, SearchResult['doc']> } } };

interface SearchResult {
  /** An index into `search.doc_urls`. */
  ref: string;
  doc: { title: string; body: string };
  score: number;
}

declare const elasticlunr: {
  tokenizer(query: string): string[];
  /** Returns nothing for a word that the index omits. */
  stopWordFilter(word: string): string | undefined;
  stemmer: (word: string) => string;
  Index: { prototype: { search(query: string, options: object): SearchResult[] } };
};

declare let Mark: new (content: Element) => {
  mark(words: string[], options: object): void;
  markRegExp(pattern: RegExp, options: object): void;
};

declare const mermaid: {
  initialize(configuration: object): void;
  parse(code: string): Promise<unknown>;
  render(id: string, code: string): Promise<{ svg: string }>;
};
