import { existsSync, readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import type { Plugin } from 'vite';

/** Fails the build unless `directory` holds exactly the files that the build produces. */
export function compareWithCommitted(directory: string): Plugin {
  let publicDir = '';
  return {
    name: 'compare-with-committed',
    configResolved(config) {
      publicDir = config.publicDir;
    },
    generateBundle: {
      order: 'post',
      handler(_, bundle) {
        const built = new Map(readdirSync(publicDir).map((name) => [name, readFileSync(join(publicDir, name))]));
        for (const file of Object.values(bundle)) {
          built.set(file.fileName, Buffer.from(file.type === 'chunk' ? file.code : file.source));
        }
        const stale = [...new Set([...built.keys(), ...readdirSync(directory)])].filter((name) => {
          const path = join(directory, name);
          return !existsSync(path) || !built.get(name)?.equals(readFileSync(path));
        });
        if (stale.length > 0) {
          this.error(`${directory} is out of date (${stale.join(', ')}): run \`npm run build\` in web/ and commit it`);
        }
      },
    },
  };
}
