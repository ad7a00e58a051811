// Paths are relative to the root of the repository, where `npm run lint` runs eslint.
import js from '@eslint/js';
import globals from 'globals';

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser }, rules: { eqeqeq: 'error', 'prefer-const': 'error' } },
  { files: ['tools/**'], languageOptions: { globals: globals.node } },
];
