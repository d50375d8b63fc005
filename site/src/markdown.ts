// Finds the links and diagrams of a page, and replaces the links without reformatting the text around them.

import { fromMarkdown } from 'mdast-util-from-markdown';
import { visit } from 'unist-util-visit';
import { read } from './repository.js';

export interface Link {
  url: string;
  title?: string | null;
  /** Where the URL starts in the page's text. */
  offset: number;
}

export interface Page {
  path: string;
  text: string;
  /** Only links and images that lead to other files of the repository, last first. */
  links: Link[];
  diagrams: { code: string; line: number }[];
}

export function readPage(path: string): Page {
  const page: Page = { path, text: read(path), links: [], diagrams: [] };
  visit(fromMarkdown(page.text), (node) => {
    if (!node.position) return;
    const { start, end } = node.position;
    if (node.type === 'code' && node.lang === 'mermaid') page.diagrams.push({ code: node.value, line: start.line });
    if (!('url' in node) || /^([a-z]+:|#|$)/.test(node.url)) return;
    // The label may repeat the URL.
    const labelEnd = page.text.slice(0, end.offset).lastIndexOf(node.type === 'definition' ? ']:' : '](');
    page.links.push({ url: node.url, title: node.title, offset: page.text.indexOf(node.url, labelEnd) });
  });
  page.links.sort((a, b) => b.offset - a.offset);
  return page;
}

export function replaceLinks(page: Page, newUrl: (link: Link) => string): string {
  let text = page.text;
  for (const link of page.links) {
    text = text.slice(0, link.offset) + newUrl(link) + text.slice(link.offset + link.url.length);
  }
  return text;
}

/** A code block whose fence is longer than any in `code`. */
export function codeBlock(language: string, code: string): string {
  let fence = '```';
  while (code.includes(fence)) fence += '`';
  return `${fence}${language}\n${code.trimEnd()}\n${fence}`;
}
