// Lays the manual out as mdBook's input. Every other file that a page links to gets a page under source/, because the
// site's reader has no checkout.

import { cpSync, existsSync, mkdirSync, statSync, writeFileSync } from 'node:fs';
import { basename, dirname, extname, join, relative, resolve } from 'node:path';
import { codeBlock, type Link, type Page, readPage, replaceLinks } from './markdown.js';
import { MERMAID, read, ROOT } from './repository.js';

const SUMMARY = 'docs/SUMMARY.md';
/** The Markdown in sdk/typedoc belongs to that API reference. */
const PAGE = /^(?!sdk\/typedoc\/).*\.md$/;
const IMAGE = /\.(png|svg|jpg)$/;
/** For the extensions that the highlighter does not know. */
const LANGUAGES: Record<string, string> = { conf: 'nginx', proto: 'cpp', service: 'ini', tsx: 'ts' };

export class Stage {
  readonly pages: Page[];
  readonly problems = new Set<string>();
  private readonly summary = readPage(SUMMARY);
  private readonly sources = new Set<string>();

  constructor(
    private readonly directory: string,
    private readonly tracked: string[],
    private readonly hasApiReferences: boolean,
  ) {
    const listed = this.summary.links.map(({ url }) => join('docs', url));
    this.pages = listed.filter((path) => existsSync(join(ROOT, path))).map(readPage);
    for (const path of tracked.filter((path) => PAGE.test(path) && !listed.includes(path))) {
      this.problems.add(`${path} is not in the sidebar; add it to ${SUMMARY}`);
    }
  }

  write(): void {
    for (const page of this.pages) this.writePage(placeOf(page.path), this.relinked(page));
    const sources = [...this.sources].sort();
    const introduction = '# Source files\n\nThe manual links to these files of the repository.';
    this.writePage('source/index.md', `${introduction}\n\n${this.list('source/index.md', sources)}`);
    const entries = this.list('SUMMARY.md', sources).replace(/^-/gm, '  -');
    this.writePage('SUMMARY.md', `${this.relinked(this.summary)}- [Source files](source/index.md)\n${entries}`);

    this.copy('site/book.toml', '../book.toml');
    this.copy('site/theme', '../theme');
    for (const script of ['ranking.js', 'highlighting.js']) this.copy(`site/theme/${script}`, script);
    this.copy('web/public/icon.svg', '../theme/favicon.svg');
    this.copy(join(MERMAID, 'dist/mermaid.tiny.js'), 'mermaid/mermaid.js');
    this.copy(join(MERMAID, 'LICENSE'), 'mermaid/LICENSE');
  }

  private relinked(page: Page): string {
    const from = dirname(placeOf(page.path));
    return replaceLinks(page, ({ url, title }: Link) => {
      // In the repository, such a link leads to the source of the API reference.
      if (this.hasApiReferences && title?.startsWith('api/')) return relative(from, title);
      return url.replace(/^[^#]+/, (file) => {
        const target = relative(ROOT, resolve(ROOT, dirname(page.path), file));
        if (
          this.pages.some(({ path }) => path === target) ||
          this.tracked.some((path) => `${path}/`.startsWith(`${target}/`))
        ) {
          return relative(from, this.publish(target));
        }
        this.problems.add(`${page.path} links to ${url}, which does not exist or has not been added to Git`);
        return '';
      });
    });
  }

  /** Makes a file or directory part of the site, and returns its place there. */
  private publish(path: string): string {
    const place = placeOf(path);
    if (IMAGE.test(path)) {
      this.copy(path, place);
    } else if (!path.endsWith('.md') && !this.sources.has(path)) {
      this.sources.add(path);
      this.writePage(place, `# \`${path}\`\n\n${this.show(path)}`);
    }
    return place;
  }

  private show(path: string): string {
    if (statSync(join(ROOT, path)).isDirectory()) {
      // GitHub Pages leaves hidden files out.
      const files = this.tracked.filter((file) => file.startsWith(`${path}/`) && !file.includes('/.'));
      return this.list(placeOf(path), files);
    }
    // The suffix makes a browser show the file, and not run it.
    this.copy(path, `source/${path}.txt`);
    const name = basename(path);
    const extension = extname(path).slice(1);
    const code = codeBlock(LANGUAGES[extension] ?? extension, read(path));
    return `<a href="${name}.txt" download="${name}">Get the plain file</a>\n\n${code}`;
  }

  private list(place: string, paths: string[]): string {
    return paths.map((path) => `- [\`${path}\`](${relative(dirname(place), this.publish(path))})\n`).join('');
  }

  private writePage(place: string, text: string): void {
    const file = join(this.directory, 'src', place);
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, text);
  }

  private copy(path: string, place: string): void {
    cpSync(resolve(ROOT, path), join(this.directory, 'src', place), { recursive: true });
  }
}

/** Maps a path in the repository to one in the site, whose root is docs/. */
function placeOf(path: string): string {
  if (path === SUMMARY) return 'contents.md';
  if (!path.endsWith('.md') && !IMAGE.test(path)) return `source/${path}.md`;
  return path.replace(/\/README\.md$/, '/index.md').replace(/^docs\//, '');
}
