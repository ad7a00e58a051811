// Headless Chromium that can reach only this machine.

import { execSync } from 'node:child_process';

import { chromium } from 'playwright-core';

export const launchBrowser = () => chromium.launch({
  executablePath: process.env.CHROMIUM ?? execSync('command -v chromium', { encoding: 'utf8' }).trim(),
  // No name is looked up. `other.test` stands for a site whose name points at this machine.
  args: ['--host-resolver-rules=MAP other.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1', '--no-proxy-server'],
});
