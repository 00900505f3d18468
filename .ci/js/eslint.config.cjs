// This file is CommonJS because only `require` searches NODE_PATH, which .ci/lint-js points at the
// tools that it installs outside the checkout.
const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  js.configs.recommended,
  {
    files: ['**/*.js', '**/*.mjs'],
    languageOptions: { ecmaVersion: 2022, sourceType: 'module', globals: globals.browser },
    rules: {
      // These comments would switch off the type check.
      'no-warning-comments': ['error', { terms: ['@ts-ignore', '@ts-expect-error', '@ts-nocheck'], location: 'anywhere' }],
    },
  },
];
