// The login form, the navigation and the refresh loop.

import { info, logIn, logOut, session, user } from './api.js';
import { clusterView } from './cluster.js';
import { button, h, problem, show } from './dom.js';
import { gatewaysView } from './gateways.js';
import { keysView } from './keys.js';
import { latencyView } from './latency.js';
import { loadView } from './load.js';
import { storageView } from './storage.js';

const REFRESH_MS = 2000;
/** @type {[string, () => import('./dom.js').View][]} */
const VIEWS = [
  ['Cluster', clusterView],
  ['Load', loadView],
  ['Latency', latencyView],
  ['Storage', storageView],
  ['Keys', keysView],
  ['Gateways', gatewaysView],
];

const brand = () => h('h1', '', h('img', { src: 'icon.svg', alt: '' }), 'Pinion');

/** @param {string} [reason] why the last session has ended */
function showLogin(reason) {
  const name = h('input', { value: 'default', autocomplete: 'username', required: true });
  const password = h('input', { type: 'password', autocomplete: 'current-password' });
  const outcome = h('div', '', reason && problem(reason));
  const form = h('form', 'card login stack', brand(),
    h('p', 'hint', 'Log in as an ACL user of this node.'),
    h('label', '', 'User', name), h('label', '', 'Password', password), outcome, h('button', 'primary', 'Log in'));
  form.onsubmit = (event) => {
    event.preventDefault();
    logIn(name.value, password.value).then(showConsole, (error) => show(outcome, problem(error)));
  };
  window.onhashchange = null;
  document.body.replaceChildren(form);
  password.focus();
}

function showConsole() {
  const [navigation, node, main] = [h('nav', ''), h('span', 'node'), h('main', 'stack')];
  const leave = button('Log out', () => logOut().then(() => showLogin()));
  document.body.replaceChildren(h('header', 'top', brand(), navigation, node, h('b', '', user()), leave), main);
  // A user who may not run INFO sees no node name.
  info().then((fields) => show(node, `node ${fields.node ?? location.host} · ${fields.pinion_version}`), () => undefined);

  const hashOf = (/** @type {string} */ title) => `#${title.toLowerCase()}`;
  async function navigate() {
    const [current, create] = VIEWS.find(([title]) => hashOf(title) === location.hash) ?? VIEWS[0];
    show(navigation, ...VIEWS.map(([title]) =>
      h('a', { href: hashOf(title), ariaCurrent: title === current ? 'page' : null }, title)));
    const { elements, refresh, refreshMs = REFRESH_MS } = create();
    main.replaceChildren(...elements);
    while (refresh && elements[0].isConnected) {
      if (!document.hidden) await refresh();
      await new Promise((resolve) => setTimeout(resolve, refreshMs));
    }
  }
  window.onhashchange = navigate;
  navigate();
}

session.addEventListener('ended', (event) => showLogin(/** @type {CustomEvent<string>} */ (event).detail));
if (user() === null) showLogin();
else showConsole();
