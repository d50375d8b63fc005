import { useState } from 'preact/hooks';
import type { Inbox } from '../history/receive';
import type { Chat } from '../history/sample';
import { Heading } from '../ui/Heading';
import { Emblem, Icon } from '../ui/Icon';
import { Name } from '../ui/text';

export function Chats({ inbox }: { inbox: Inbox }) {
  const [selected, select] = useState(0);
  const open = inbox.chats[selected];
  return (
    <section class="card chats">
      <header>
        <Heading>Your chats</Heading>
        <p class="muted">
          {inbox.outcome === 'completed' && <Icon name="lock" />} {summary(inbox)}
        </p>
      </header>
      {open ? (
        <>
          <ul class="titles" aria-label="Chats">
            {inbox.chats.map((chat, index) => (
              <li key={index}>
                <button type="button" aria-current={index === selected} onClick={() => select(index)}>
                  <strong>{chat.title}</strong>
                  <small>{chat.messages.at(-1)?.text}</small>
                </button>
              </li>
            ))}
          </ul>
          <Messages chat={open} />
        </>
      ) : (
        <div class="empty stack centered">
          <Emblem name="chat" />
          <p class="muted">No chats on this browser. They are still on your phone.</p>
        </div>
      )}
    </section>
  );
}

function Messages({ chat }: { chat: Chat }) {
  return (
    <ol class="messages" aria-label={`Messages in ${chat.title}`}>
      {chat.messages.map(({ outgoing, text }, index) => (
        <li key={index} class={outgoing ? 'outgoing' : undefined}>
          {outgoing && <span class="visually-hidden">You: </span>}
          {text}
        </li>
      ))}
    </ol>
  );
}

const STAY_LINKED = 'Stay signed in: this browser is linked, and your earlier chats are still on your phone.';

function summary({ outcome, chats, failure }: Inbox) {
  switch (outcome) {
    case 'completed':
      return `${chats.length} chats received, end-to-end encrypted.`;
    case 'skipped':
      return `You skipped ${chats.length > 0 ? 'the rest of ' : ''}the history.`;
    case 'not-offered':
      return 'The device that approved this link sent no history.';
    case 'joined':
      return 'This browser logged in without a phone, so it has no history.';
    case 'expired':
      return `The history did not arrive in time. ${STAY_LINKED}`;
    default:
      return (
        <>
          The history could not be loaded: <Name>{failure || 'the sending device was signed out'}</Name>. {STAY_LINKED}
        </>
      );
  }
}
