import { render } from 'preact';
import { App, Unavailable } from './App';
import { openDevice } from './device';
import './styles/base.css';
import './styles/components.css';
import './styles/pages.css';

const role = location.pathname.startsWith('/phone') ? 'phone' : 'companion';
const root = document.getElementById('app') ?? document.body;
document.title = role === 'phone' ? 'Kindred phone' : 'Kindred';
openDevice(role).then(
  (kindred) => render(<App role={role} kindred={kindred} />, root),
  (error: unknown) => render(<Unavailable role={role} error={error} />, root),
);
