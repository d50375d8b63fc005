import { Icon } from '../ui/Icon';

const STEPS = ['Scan', 'Approve', 'Link', 'Load chats'] as const;

export function Steps({ current }: { current: (typeof STEPS)[number] }) {
  const position = STEPS.indexOf(current);
  return (
    <ol class="steps" aria-label="Progress">
      {STEPS.map((step, index) => (
        <li key={step} class={index < position ? 'done' : undefined} aria-current={index === position && 'step'}>
          <span class="marker" aria-hidden="true">
            {index < position ? <Icon name="check" /> : index + 1}
          </span>
          {step}
        </li>
      ))}
    </ol>
  );
}
