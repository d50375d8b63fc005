import { type Child, patch } from './dom.js';
import { STYLES } from './styles.js';
import { type Texts, Translator } from './texts.js';

const TICK_MS = 500;

/** A server has no HTMLElement, and must still be able to import the elements. */
const Base = globalThis.HTMLElement ?? Object;
let sheet: CSSStyleSheet | undefined;

/** What both elements share: a styled shadow root, replaceable texts, and drawing. */
export abstract class KindredElement extends Base {
  readonly #root = this.attachShadow({ mode: 'open' });
  #texts?: Texts;
  #tick?: ReturnType<typeof setTimeout>;

  constructor() {
    super();
    // Unlike a <style>, a constructed sheet needs no exception in the Content-Security-Policy.
    if (!sheet) (sheet = new CSSStyleSheet()).replaceSync(STYLES);
    this.#root.adoptedStyleSheets = [sheet];
  }

  /** The texts that replace some or all of {@link TEXTS}. */
  get texts(): Texts | undefined {
    return this.#texts;
  }

  /** Redraws the element. Assign an object again after you change it. */
  set texts(texts: Texts | undefined) {
    this.#texts = texts;
    this.draw();
  }

  protected abstract view(t: Translator): Child[];

  /** A property that a page set before the element was defined hides the accessor. This passes it on. */
  protected adopt(...names: string[]): void {
    for (const name of names.filter((name) => Object.hasOwn(this, name))) {
      const value: unknown = Reflect.get(this, name);
      Reflect.deleteProperty(this, name);
      Reflect.set(this, name, value);
    }
  }

  protected draw(): void {
    clearTimeout(this.#tick);
    if (!this.isConnected) return;
    const root = this.#root;
    const focused = root.activeElement;
    patch(root, this.view(new Translator(this.#texts)));
    // The focus moves only if the last screen took it away, so the element never takes it from the page.
    if (focused && !focused.isConnected) (root.querySelector('input') ?? root.querySelector('h2'))?.focus();
    if (root.querySelector('[role=timer]')) this.#tick = setTimeout(() => this.draw(), TICK_MS);
  }
}
