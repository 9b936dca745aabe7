import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";

/** Packs the built package whose package.json is in `source`, and installs it in `project`. */
export function installPacked(source: string, project: string): void {
  // Pack a copy without scripts, because `prepare` would replace the build that other tests are using.
  const copy = mkdtempSync(path.join(project, "packed-"));
  const manifest = JSON.parse(readFileSync(path.join(source, "package.json"), "utf8")) as { files: string[] };
  writeFileSync(path.join(copy, "package.json"), JSON.stringify({ ...manifest, scripts: {} }));
  for (const folder of manifest.files) cpSync(path.join(source, folder), path.join(copy, folder), { recursive: true });
  const npm = (...options: string[]): string => execFileSync("npm", options, { encoding: "utf8" }).trim();
  const archive = npm("pack", copy, "--silent", "--pack-destination", copy);
  npm("install", "--prefix", project, "--offline", "--no-audit", "--no-fund", path.join(copy, archive));
}
