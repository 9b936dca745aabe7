// For scripts/lint. The TypeScript client has its own configuration.
const globals = require("globals");

const consoleFiles = ["lock-service/server/src/console/*.js"];

module.exports = [
  require("@eslint/js").configs.recommended,
  { ignores: consoleFiles, languageOptions: { globals: globals.node } },
  { files: consoleFiles, languageOptions: { globals: globals.browser } },
];
