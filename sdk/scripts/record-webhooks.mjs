// The webhook endpoint of scripts/write-fixtures. It prints its port, records calls to /up, and refuses the rest.
//   node record-webhooks.mjs FILE
import { appendFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { argv, stdout } from 'node:process';
import { text } from 'node:stream/consumers';

const server = createServer(async (request, response) => {
  if (request.url !== '/up') return response.writeHead(503).end();
  appendFileSync(argv[2], `${await text(request)}\n`);
  response.end();
});
server.listen(0, '127.0.0.1', () => stdout.write(`${server.address().port}\n`));
