import { Kindred } from '@kindred/sdk';
import { fileStorage } from '@kindred/sdk/node';

const kindred = await Kindred.open({
  url: 'https://kindred.example',
  storage: fileStorage('device-data'),
});
console.log(kindred.state.status);
await kindred.close(); // Releases the directory, and lets the process exit.
