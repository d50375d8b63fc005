/** Markup that needs no escaping. */
export class Markup {
  constructor(readonly text: string) {}
}

type Child = Markup | string | false | undefined;

function render(child: Child): string {
  return child instanceof Markup ? child.text : (child || '').replace(/[&<>"']/g, (it) => `&#${it.charCodeAt(0)};`);
}

/** A template tag that escapes every string. */
export function html(parts: TemplateStringsArray, ...children: Child[]): Markup {
  return new Markup(parts.reduce((text, part, index) => text + render(children[index - 1]) + part));
}

/** `withStyle` completes the head. */
export function page(title: string, body: Markup): string {
  return html`<!doctype html>
    <html lang="en">
      <head>
        <title>${title}</title>
      </head>
      <body>
        <main>
          <h1>${title}</h1>
          ${body}
        </main>
      </body>
    </html>`.text;
}

/** A separate step, because it also applies to the self-submitting forms of oidc-provider. */
export function withStyle(document: string, base: string): string {
  const head = html`<meta name="viewport" content="width=device-width, initial-scale=1" />
    <link rel="icon" href="data:," />
    <link rel="stylesheet" href="${base}/assets/style.css" />`;
  return document.replace('</head>', (end) => head.text + end);
}

/** An error's description is a fragment in lower case, unless it starts with a parameter's name. */
export function sentence(fragment: string): string {
  return `${fragment.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase())}.`;
}
