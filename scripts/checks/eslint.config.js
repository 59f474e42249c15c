'use strict';
// ESLint's recommended rules, and where each file runs.

const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  js.configs.recommended,
  { files: ['**/*.js'], ignores: ['server/**'], languageOptions: { sourceType: 'commonjs' } },
  { ignores: ['server/**'], languageOptions: { globals: globals.node } },
  // The console, and the tests that hand functions to its page.
  { files: ['server/**', 'tests/**'], languageOptions: { globals: globals.browser } },
];
