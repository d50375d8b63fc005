import { Icon } from '../ui/Icon';

const WIDTH = 420;
const HEIGHT = 780;

/** Opens the phone page in a small window, so that both pages stay in view, or in a tab if pop-ups are blocked. */
export function OpenPhone({ kind = '' }: { kind?: 'primary' | '' }) {
  const open = (event: MouseEvent) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    const place = `left=${screenX + outerWidth - WIDTH},top=${screenY + 40}`;
    const phone = window.open('/phone', 'kindred-phone', `popup,width=${WIDTH},height=${HEIGHT},${place}`);
    if (phone) event.preventDefault();
  };
  return (
    <a class={`button ${kind}`} href="/phone" target="_blank" onClick={open}>
      <Icon name="phone" />
      Open the demo phone
    </a>
  );
}
