// The session, and commands that run in it.
//
// Arguments and replies are byte strings: each character stands for one byte.

/** @typedef {string | number | null | CommandError | ReplyList} Reply */
/** @typedef {Reply[]} ReplyList */
/** @typedef {(string | number)[]} Command */

/** An error reply of the server. */
export class CommandError extends Error {
  get code() {
    return this.message.split(' ', 1)[0];
  }
}

/** Receives `ended`, with the reason as its detail, when the server no longer knows the session. */
export const session = new EventTarget();

/** @returns {string | null} the user who is logged in */
export const user = () => sessionStorage.getItem('user');

/**
 * @param {string} path
 * @param {unknown} body
 * @returns {Promise<Response>}
 */
async function post(path, body) {
  const token = sessionStorage.getItem('token');
  const headers = { 'Content-Type': 'application/json', ...(token && { Authorization: `Bearer ${token}` }) };
  const response = await fetch(path, { method: 'POST', headers, body: JSON.stringify(body) }).catch(() => {
    throw new Error('the node does not answer');
  });
  if (response.ok) return response;
  const message = (await response.text()).trim();
  if (response.status === 401 && token && token === sessionStorage.getItem('token')) {
    sessionStorage.clear();
    session.dispatchEvent(new CustomEvent('ended', { detail: message }));
  }
  throw new Error(message);
}

/**
 * @param {string} name
 * @param {string} password
 */
export async function logIn(name, password) {
  const response = await post('login', { user: name, password });
  sessionStorage.setItem('token', await response.text());
  sessionStorage.setItem('user', name);
}

/** Forgets the token even if the node does not answer. The session then ends when it has been idle. */
export async function logOut() {
  const sent = post('logout', {});
  sessionStorage.clear();
  await sent.catch(() => undefined);
}

/**
 * @param {Uint8Array} bytes
 * @returns {string} a byte string
 */
export function byteString(bytes) {
  let text = '';
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return text;
}

/**
 * @param {string} input complete RESP2 replies
 * @returns {Reply[]}
 */
function parse(input) {
  let at = 0;
  /** @returns {Reply} */
  function next() {
    const end = input.indexOf('\r\n', at);
    const [kind, line] = [input[at], input.slice(at + 1, end)];
    at = end + 2;
    if (kind === '+') return line;
    if (kind === '-') return new CommandError(line);
    const number = Number(line);
    if (kind === ':') return number;
    if (number < 0) return null;
    if (kind === '*') return Array.from({ length: number }, next);
    at += number + 2;
    return input.slice(end + 2, at - 2);
  }
  const replies = [];
  while (at < input.length) replies.push(next());
  return replies;
}

/**
 * Runs commands with nothing in between. An error reply is returned, not thrown.
 * @param {Command[]} commands
 * @returns {Promise<Reply[]>}
 */
export async function run(commands) {
  const response = await post('run', commands.map((command) => command.map(String)));
  return parse(byteString(new Uint8Array(await response.arrayBuffer())));
}

/**
 * Runs one command, and throws if its reply is an error.
 * @param {Command} command
 * @returns {Promise<unknown>}
 */
export async function call(...command) {
  const [reply] = await run([command]);
  if (reply instanceof CommandError) throw reply;
  return reply;
}

/**
 * @template T
 * @param {T[]} items
 * @returns {[T, T][]} each two consecutive items
 */
export const pairs = (items) =>
  Array.from({ length: items.length / 2 }, (_, index) => [items[2 * index], items[2 * index + 1]]);

/**
 * @param {unknown} reply an array of alternating names and values
 * @returns {unknown} an object with these properties
 */
export const fields = (reply) => Object.fromEntries(pairs(/** @type {unknown[]} */ (reply)));

/** @returns {Promise<Record<string, string>>} the fields of INFO */
export async function info() {
  const lines = String(await call('INFO')).matchAll(/^(\w+):(.*)$/gm);
  return Object.fromEntries([...lines].map(([, name, value]) => [name, value]));
}
