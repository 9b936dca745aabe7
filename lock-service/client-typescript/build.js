// Builds dist/. Node.js always loads the CommonJS build, so a program has each class once, even if it uses both
// `import` and `require`. Bundlers always take the ESM build, through the condition "module" in package.json.
// esbuild drops that condition if it is given others, and then finds "import". Node.js stops before, at "module-sync".
//
// Node.js could `require` the ESM build, but Jest's own loader cannot in its default configuration.

import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

const compiler = fileURLToPath(new URL("bin/tsc", import.meta.resolve("typescript/package.json")));
const compile = (...options) =>
  execFileSync(process.execPath, [compiler, "--project", "tsconfig.dist.json", ...options], { stdio: "inherit" });

rmSync("dist", { recursive: true, force: true });
compile();
writeFileSync("dist/package.json", JSON.stringify({ type: "commonjs" }));
compile("--module", "esnext", "--outDir", "dist/esm", "--declaration", "false", "--noCheck");
writeFileSync("dist/esm/package.json", JSON.stringify({ type: "module" }));
// In Node.js, `import palisade from "palisade-client"` gives all exports. It must do the same in a bundle.
writeFileSync("dist/esm/bundled.js", 'export * from "./index.js";\nexport * as default from "./index.js";\n');
