import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import type { Plugin } from 'vite';

const PACKAGE_ROOT = /^.*\/node_modules\/(?:@[^/]+\/)?[^/]+/;
const APACHE_LICENSE = new URL('../../LICENSE', import.meta.url);

/** Appends the licenses of the bundled packages to the script, because the binary ships no other file of the app. */
export function licenseNotices(): Plugin {
  return {
    name: 'license-notices',
    generateBundle: {
      order: 'post',
      handler(_, bundle) {
        for (const chunk of Object.values(bundle)) {
          if (chunk.type !== 'chunk') continue;
          const roots = new Set(chunk.moduleIds.flatMap((id) => PACKAGE_ROOT.exec(id) ?? []));
          const sections = [...roots].map((root) => notice(root, chunk.moduleIds)).sort();
          const text = [...sections, readFileSync(APACHE_LICENSE, 'utf8')].join('\n\n----\n\n');
          chunk.code += `\n/*! Third-party software in this file\n\n${text.replaceAll('*/', '* /')}*/\n`;
        }
      },
    },
  };
}

/** A package's license files or, if it has none, the copyright headers of its bundled modules. */
function notice(root: string, modules: string[]): string {
  const { name, version, license } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  const files = readdirSync(root).filter((file) => /^(licen[cs]e|notice)/i.test(file));
  const texts =
    files.length > 0
      ? files.map((file) => readFileSync(join(root, file), 'utf8'))
      : modules.filter((id) => id.startsWith(`${root}/`)).flatMap(copyrightHeader);
  if (texts.length === 0) throw new Error(`${name} has no license file or copyright header to include in the bundle`);
  // The full Apache license follows once, after all packages.
  const own = texts.filter((text) => !text.includes('TERMS AND CONDITIONS FOR USE'));
  const unique = new Set(own.map((text) => text.replaceAll('\r', '').trim()));
  return [`${name} ${version}, ${license}`, ...[...unique].sort()].join('\n\n');
}

function copyrightHeader(module: string): string[] {
  const header = /^\/\/ Copyright.*\n(?:\/\/.*\n)*\/\/.*license\.\n/i.exec(readFileSync(module, 'utf8'));
  return header ? [header[0].replace(/^\/\/ ?/gm, '')] : [];
}
