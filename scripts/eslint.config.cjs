// For scripts/lint. The TypeScript client has its own configuration.
module.exports = [require("@eslint/js").configs.recommended, { languageOptions: { globals: require("globals").node } }];
