// Examples for the API reference. A `declare` stands for the app's own code.
declare function drawQrCode(payload: string): void;
declare function showNumber(number: string): void;

// #region element
import '@kindred/sdk/element';

const login = document.createElement('kindred-link');
login.setAttribute('url', 'https://kindred.example');
login.texts = { qrTitle: 'Scan with Example Chat' };
login.addEventListener('kindred-linked', () => location.assign('/chats'));
login.addEventListener('kindred-failed', ({ detail }) => console.warn(detail.reason));
document.body.append(login);
// #endregion element

// #region small
import { LinkClient } from '@kindred/sdk/link';

const client = await LinkClient.open({ url: 'https://kindred.example' });
await client.link({ onQr: drawQrCode, onNumber: showNumber });
location.assign('/chats'); // On that page, Kindred.open finds the session.
// #endregion small
