import path from "node:path";

import { defineConfig } from "eslint/config";
import tseslint from "typescript-eslint";

const tsconfigRootDir = path.dirname(import.meta.dirname);

export default defineConfig({ ignores: ["dist", "build", "build.js", "lint"] }, tseslint.configs.strictTypeChecked, {
  languageOptions: { parserOptions: { project: "tsconfig.test.json", tsconfigRootDir } },
  rules: { "@typescript-eslint/restrict-template-expressions": ["error", { allowNumber: true }] },
});
