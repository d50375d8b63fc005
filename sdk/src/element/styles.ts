/** The public properties and parts are listed in link-element.ts. */
export const STYLES = `
:host {
  --_accent: var(--kindred-accent, light-dark(#0b7568, #55d3bd));
  --_muted: var(--kindred-muted, light-dark(#556561, #9db0ab));
  --_warning: var(--kindred-warning, light-dark(#7a5200, #f3cb73));
  --_danger: var(--kindred-danger, light-dark(#b3261e, #ff9c93));
  --_radius: var(--kindred-radius, .6em);
  --_width: var(--kindred-qr-size, 18em);
  --_line: 1px solid color-mix(in srgb, currentColor 20%, transparent);
  position: relative; display: flex; flex-direction: column; align-items: center; gap: 1em;
  line-height: 1.45; text-align: center; overflow-wrap: anywhere;
}
:host([hidden]) { display: none }
* { box-sizing: border-box; margin: 0; max-width: 100% }
:host > * { width: 24em }
:focus-visible { outline: 2px solid var(--_accent); outline-offset: 2px }
h2 { font-size: 1.25em; line-height: 1.25 }
h2:focus-visible { outline: none }
.lead, .body { display: flex; flex-direction: column; align-items: center; gap: .6em }
.lead { container-type: inline-size; text-wrap: balance }
.body:has(~ section) .qr { aspect-ratio: auto }
.body:not(:has(*)) { display: none }
.unseen { position: absolute; width: 1px; height: 1px; overflow: hidden }
.muted, details, [part=countdown], [part=reason], [part=placeholder] { color: var(--_muted) }
code { font: .85em ui-monospace, monospace }
[role=timer] { font-variant-numeric: tabular-nums }
[part=icon], [part=notice], [part=alert], output { background: color-mix(in srgb, currentColor 9%, transparent) }
[part=icon] {
  width: 3.5em; padding: .8em; border-radius: 50%; color: var(--_accent);
  fill: none; stroke: currentColor; stroke-width: 1.8; stroke-linecap: round; stroke-linejoin: round;
}
[part=qr], .qr { width: var(--_width); aspect-ratio: 1; border: var(--_line) }
[part=qr] { forced-color-adjust: none; color-scheme: only light }
[part=placeholder] { display: flex; align-items: center; justify-content: center; gap: .6em; min-height: 6em }
output {
  margin-top: .2em; padding: .35em .6em;
  font: 700 min(2em, 13cqi) ui-monospace, monospace; letter-spacing: .08em;
}
[part=notice], [part=alert], section { padding: .8em 1em; text-align: start }
[part=notice] { color: var(--_warning) }
[part=alert], .alert { color: var(--_danger) }
[part=alert] { border: 1px solid; font-weight: 600 }
[part=qr], .qr, [part=notice], [part=alert], output, section, button { border-radius: var(--_radius) }
section, section > div { display: grid; gap: .5em }
button {
  width: var(--_width); min-height: 2.75em; padding: .4em .8em; border: 1px solid var(--_muted);
  background: none; color: inherit; font: inherit; font-weight: 600; cursor: pointer;
}
button:hover { text-decoration: underline }
[part~=primary] {
  border-color: var(--_accent); background: var(--_accent); color: var(--kindred-on-accent, light-dark(#fff, #04231e));
}
section { border: var(--_line) }
section > * { font-size: .9em }
section strong { font-size: 1.15em }
ul, ol { padding-inline-start: 1.4em }
[part=outage] {
  display: grid; gap: .4em; padding: .8em 1em; border-radius: var(--_radius); text-align: start;
  border: 1px solid color-mix(in srgb, var(--_warning) 45%, transparent);
}
[part=outage] strong { color: var(--_warning) }
[part=outage] p { font-size: .9em }
summary { width: fit-content; padding-block: .2em; color: var(--_accent); font-weight: 600; cursor: pointer }
details p { margin-block: .3em }
.spinner { width: 1.1em; height: 1.1em; border: 2px solid; border-right-color: transparent; border-radius: 50% }
@media (prefers-reduced-motion: no-preference) { .spinner { animation: spin .9s linear infinite } }
@keyframes spin { to { rotate: 1turn } }
`;
