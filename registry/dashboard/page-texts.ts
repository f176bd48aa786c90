// Bundles the dashboard's modules and the layout library into one browser script, and reads its
// other files. In the Bun build this is a macro: it runs at build time and is not part of the
// executable. From source under another runtime, it runs once at load (page-from-source.ts).
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";

const pathOf = (file: string): string => `${import.meta.dirname}/page/${file}`;
/** Installed by `npm ci`. */
const BUNDLER = `${import.meta.dirname}/../../node_modules/.bin/bun`;

export function bundled(entry: string): string {
  const args = ["build", "--target=browser", "--minify", pathOf(entry)];
  const bundler = process.versions.bun === undefined ? BUNDLER : process.execPath;
  if (!existsSync(bundler)) {
    throw new Error(`cannot bundle the dashboard's script: ${bundler} is missing; run npm ci`);
  }
  return execFileSync(bundler, args, {
    encoding: "utf8",
    env: { ...process.env, BUN_BE_BUN: "1" },
  });
}

export const textOf = (file: string): string => readFileSync(pathOf(file), "utf8");

/**
 * All style sheets of the dashboard, concatenated. page.css is last, because its rules for narrow
 * windows override the others.
 */
export function styles(): string {
  const others = readdirSync(pathOf("")).filter((file) => /(?<!^page)\.css$/.test(file));
  const charts = "../../../node_modules/uplot/dist/uPlot.min.css";
  return [charts, ...others.sort(), "page.css"].map(textOf).join("");
}
