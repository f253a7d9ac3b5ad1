// The rules for the console's scripts and for their tests. ESLint runs in the folder `server`.

import { globSync, readFileSync } from 'node:fs';

import js from '@eslint/js';
import globals from 'globals';

const SCRIPTS = 'src/frontend/http/console/*.js';

export default [
  { ignores: globSync(SCRIPTS).filter((path) => readFileSync(path, 'utf8').startsWith('// @ts-nocheck')) },
  js.configs.recommended,
  { rules: { eqeqeq: 'error', 'no-var': 'error', 'prefer-const': 'error' } },
  {
    // The scripts share one scope. `tsc` sees them together, and finds the names that none defines.
    files: [SCRIPTS],
    languageOptions: { sourceType: 'script' },
    rules: {
      'no-undef': 'off',
      'no-unused-vars': ['error', { vars: 'local' }],
      'no-restricted-properties': [
        'error',
        ...['innerHTML', 'outerHTML', 'insertAdjacentHTML'].map((property) => ({ property, message: 'Keys are text.' })),
      ],
    },
  },
  {
    // Some functions of the tests run in the page.
    files: ['tests/console/**/*.js'],
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];
