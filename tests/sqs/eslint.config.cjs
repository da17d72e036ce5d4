// CommonJS, because only `require` finds the packages through NODE_PATH.
const js = require("@eslint/js");

module.exports = [js.configs.recommended, { languageOptions: { globals: { console: "readonly", process: "readonly" } } }];
