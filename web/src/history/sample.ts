// The sample history. Each chat is one chunk.

import { utf8, type Bytes } from './crypto';

export interface Chat {
  title: string;
  messages: { outgoing: boolean; text: string }[];
}

/** A title, then messages that alternate between the other side and the account's owner. */
const CONVERSATIONS: [string, ...string[]][] = [
  [
    'Weekend hike',
    'The forecast for Saturday looks clear.',
    'Then let us take the ridge trail. Meet at the station at eight?',
    'Eight works. I will bring the map and a thermos.',
    'I will bring sandwiches. Cheese or hummus?',
    'Both, it is a long way up.',
  ],
  ['Family', 'Dinner on Sunday is at six.', 'I will bring dessert.', 'The lemon cake again, please!'],
  ['Book club', 'Has anyone finished chapter twelve?', 'Last night. I did not see that coming.', 'No spoilers!'],
  ['Design team', 'The new icons are ready for review.', 'They look good in dark mode too.'],
  ['Neighbours', 'A parcel for you was left at number 14.', 'Thank you, I will fetch it tonight.'],
  ['Bike shop', 'Your bicycle is ready.', 'Great. How late are you open?', 'Until seven.'],
  ['Choir', 'Rehearsal moves to Thursday this week.', 'Same room?', 'Yes, second floor.'],
  ['Allotment', 'The tomatoes are finally red.', 'Save a few for me.'],
  ['Five-a-side', 'We are one player short tomorrow.', 'Count me in.'],
  ['Summer trip', 'The night train still has two berths.', 'Book them!', 'Done. We leave on the ninth.'],
  ['Recipes', 'How long does the bread need?', 'Forty minutes, and take the lid off for the last ten.'],
  ['Film night', 'Comedy or thriller?', 'Whichever is under two hours.'],
];

export const SAMPLE_CHUNKS: Bytes[] = CONVERSATIONS.map(([title, ...texts]) => {
  const chat: Chat = { title, messages: texts.map((text, index) => ({ outgoing: index % 2 === 1, text })) };
  return utf8(JSON.stringify(chat));
});

/** Throws unless `chunk` is a chat. */
export function parseChat(chunk: Bytes): Chat {
  const chat = JSON.parse(new TextDecoder().decode(chunk)) as Chat;
  if (typeof chat.title !== 'string' || !chat.messages.every((message) => typeof message.text === 'string')) {
    throw new TypeError('the chunk is not a chat');
  }
  return chat;
}
