// The answer to "is it me or the server?".
import type { Diagnosis, Evidence } from '../status/types.js';
import { KindredElement } from './base.js';
import { type Child, h, untrusted } from './dom.js';
import type { Translator } from './texts.js';

/** A smaller offset is not worth a user's attention. */
const CLOCK_TOLERANCE_MS = 2_000;

/**
 * `<kindred-diagnosis>` shows the diagnosis of another call, such as `scan`, as `<kindred-link>` shows its own.
 *
 * @hideconstructor
 */
export class KindredDiagnosisElement extends KindredElement {
  #source?: Diagnosis | Promise<Diagnosis>;
  #shown?: Diagnosis | 'pending';

  /** The value that was last assigned. */
  get diagnosis(): Diagnosis | Promise<Diagnosis> | undefined {
    return this.#source;
  }

  /** Takes, for example, `error.diagnosis`. The previous result stays until this one arrives. */
  set diagnosis(source: Diagnosis | Promise<Diagnosis> | undefined) {
    const show = (shown?: Diagnosis | 'pending') => {
      if (source !== this.#source) return;
      this.#shown = shown;
      this.draw();
    };
    this.#source = source;
    show(this.#shown ?? 'pending');
    Promise.resolve(source).then(show, () => show());
  }

  /** Called by the browser. Draws the element. */
  connectedCallback(): void {
    this.adopt('texts', 'diagnosis');
    this.draw();
  }

  protected view(t: Translator): Child[] {
    return [this.#shown && diagnosisView(this.#shown, t)];
  }
}

export function diagnosisView(diagnosis: Diagnosis | 'pending', t: Translator): Element {
  const title = t.text('diagnosisTitle');
  const isPending = diagnosis === 'pending';
  return h(
    'section',
    { part: 'diagnosis', 'aria-label': title },
    h('p', { class: 'muted' }, title),
    h('div', { 'aria-live': 'polite' }, ...(isPending ? [t.text('checking')] : verdict(diagnosis, t))),
    !isPending && figures(diagnosis, t),
  );
}

function verdict({ cause, device, message, advice, steps = [] }: Diagnosis, t: Translator): Child[] {
  const text = (key: string) => t.find(`${key}.${device}`) ?? t.find(key);
  const general = advice.filter((step) => step !== 'SWITCH_NETWORK' || !steps.includes('OTHER_NETWORK'));
  return [
    h('strong', {}, text(`cause.${cause}`)),
    h('p', { part: 'server-message' }, untrusted(message, { lang: 'en' })),
    h('ul', {}, ...general.map((step) => h('li', {}, text(`step.${step}`)))),
    steps.length > 0 && h('p', {}, t.text('safeSteps')),
    steps.length > 0 && h('ol', { part: 'steps' }, ...steps.map((step) => h('li', {}, t.text(`safeStep.${step}`)))),
  ];
}

function figures({ cause, evidence, partial, source, clockAheadMs }: Diagnosis, t: Translator): Element {
  const gap = source === 'local' ? t.text('noFigures') : partial && t.text('partialFigures');
  return h(
    'details',
    { part: 'figures' },
    h('summary', {}, t.text('figures')),
    ...evidence.map((group) => h('p', {}, ...describeGroup(group, t))),
    clockAheadMs !== undefined && h('p', {}, ...describeClock(clockAheadMs, t)),
    gap && h('p', {}, gap),
    h('code', {}, cause),
  );
}

function describeGroup({ dimension, value, ...counts }: Evidence, t: Translator): Child[] {
  const label = t.find(`group.${dimension}`) ?? dimension;
  const group = untrusted(dimension === 'all' ? label : `${label} ${value || '?'}`);
  const elsewhere = { failures: `${counts.otherFailures}`, attempts: `${counts.otherAttempts}` };
  return [
    ...t.fill('evidence', { group, failures: `${counts.failures}`, attempts: `${counts.attempts}` }),
    ...(counts.otherAttempts > 0 ? [' ', ...t.fill('evidenceElsewhere', elsewhere)] : []),
  ];
}

function describeClock(aheadMs: number, t: Translator): Child[] {
  if (Math.abs(aheadMs) < CLOCK_TOLERANCE_MS) return [t.text('clockRight')];
  return t.fill(aheadMs > 0 ? 'clockAhead' : 'clockBehind', { seconds: `${Math.round(Math.abs(aheadMs) / 1000)}` });
}
