// SQLite and PostgreSQL run the same SQL. Every change is one atomic statement, so there are no transactions.
import { appendFileSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import type { Config } from '../config.js';
import { CALL_TIMEOUT_MS } from '../limits.js';
import { warn } from '../log.js';
import { SCHEMA, SCHEMA_VERSION } from './schema.js';

type Value = string | number | null;

export interface Database {
  /** A template tag, whose values become parameters. */
  query<Row>(parts: readonly string[], ...values: Value[]): Promise<Row[]>;
  close(): Promise<void>;
}

export async function openDatabase({ database_url: url, data_dir: directory }: Config): Promise<Database> {
  const database = await (url ? openPostgres(url) : openSqlite(directory)).catch((cause: unknown) => {
    throw new Error(`cannot open the database ${url ? 'at database_url' : `in ${directory}`}`, { cause });
  });
  const [stored] = await database.query<{ value: string }>`SELECT value FROM oidc_meta WHERE name = 'schema'`;
  if (stored?.value === SCHEMA_VERSION) return database;
  throw new Error(`the database has schema ${stored?.value}, which a later release wrote; run that release`);
}

async function openSqlite(directory: string): Promise<Database> {
  const { default: Sqlite } = await import('libsql');
  const path = join(directory, 'oidc.sqlite');
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  appendFileSync(path, '', { mode: 0o600 });
  const sqlite = new Sqlite(path);
  sqlite.exec(`PRAGMA busy_timeout = ${CALL_TIMEOUT_MS}; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL`);
  sqlite.exec(`BEGIN IMMEDIATE; ${SCHEMA} COMMIT`);
  const statements = new WeakMap<readonly string[], { all(values: Value[]): unknown[] }>();
  return {
    query: <Row>(parts: readonly string[], ...values: Value[]) =>
      new Promise<Row[]>((resolve) => {
        const statement = statements.get(parts) ?? sqlite.prepare<[Value[]]>(parts.join('?'));
        statements.set(parts, statement);
        resolve(statement.all(values) as Row[]);
      }),
    close: () => Promise.resolve(void sqlite.close()),
  };
}

async function openPostgres(connectionString: string): Promise<Database> {
  const { default: pg } = await import('pg');
  pg.types.setTypeParser(pg.types.builtins.INT8, Number);
  const pool = new pg.Pool({
    connectionString,
    connectionTimeoutMillis: CALL_TIMEOUT_MS,
    query_timeout: 2 * CALL_TIMEOUT_MS,
  });
  pool.on('error', (error) => warn('a database connection was lost', error));
  // Instances that start together would collide even with IF NOT EXISTS.
  await pool.query(`SELECT pg_advisory_xact_lock(hashtext('kindred-oidc')); ${SCHEMA}`);
  return {
    async query<Row>(parts: readonly string[], ...values: Value[]) {
      const text = parts.reduce((text, part, index) => `${text}$${index}${part}`);
      return (await pool.query(text, values)).rows as Row[];
    },
    close: () => pool.end(),
  };
}
