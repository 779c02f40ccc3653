'use strict';

const js = require('@eslint/js');

module.exports = [
  js.configs.recommended,
  {
    rules: {
      // tsc reports undefined names, and knows those of the browser.
      'no-undef': 'off',
      eqeqeq: 'error',
      // Users' text must stay text.
      'no-restricted-properties': [
        'error',
        ...['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'write'].map((property) => ({ property })),
      ],
    },
  },
];
