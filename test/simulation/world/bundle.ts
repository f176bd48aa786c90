// Bundles the unchanged product for the simulation. Its globals, its built-in modules and a few
// modules that talk to the kernel resolve to stand-ins.
import { readFileSync, rmSync } from "node:fs";
import { isBuiltin } from "node:module";
import { join, relative } from "node:path";
import type { BunPlugin } from "bun";
import { declareThreadLocal } from "./kernel/process.ts";
import { GLOBALS, PURE_MODULES } from "./runtime/globals.ts";
import { entryPoints } from "./runtime/workers.ts";

const ROOT = join(import.meta.dir, "../../..");

/** The product's modules that a file in ./agent/ replaces. */
const STAND_INS: Readonly<Record<string, string>> = {
  "agent/os/sys/ffi.ts": "ffi",
  "agent/os/files/directory-lock.ts": "directory-lock",
  "agent/os/netlink/route.ts": "netlink",
  "agent/os/netlink/socket-owner.ts": "netlink",
  "agent/os/netlink/nfqueue.ts": "netlink",
  "agent/os/host/firewall-probe.ts": "firewall-probe",
  "agent/os/loop/runtime-epoll.ts": "runtime-tuning",
  "agent/os/process/runtime-options.ts": "runtime-tuning",
  "agent/os/sys/memory-lock.ts": "runtime-tuning",
  "agent/control/host/host-redirect.ts": "host-redirect",
};

/** Its macro cannot run inside Bun.build(), and no browser is simulated. */
const DASHBOARD_PAGE = "registry/dashboard/page-in-bundle.ts";

export const PRODUCT = {
  meshctl: "cli/main.ts",
  main: "agent/thread/main.ts",
  compiler: "agent/thread/compiler.ts",
  blocking: "agent/thread/blocking.ts",
};

/** These modules' variables belong to a thread. All others are caches, which threads can share. */
const WITH_THREAD_STATE =
  /^agent\/(os\/|thread\/|control\/|io\/own-command|plugin\/lua\/interpreter)/;
const VARIABLE =
  /^(export )?(?:let|const(?= OWN_FILE| nextOffsets| \w+ = new Serial)) (\w+)(?::.*?)?(?: = (.*))?;$/gm;

function transform(source: string, path: string, isEntryPoint: boolean): string {
  const standIn = STAND_INS[path];
  if (standIn !== undefined) return `export * from "${import.meta.dir}/agent/${standIn}.ts";`;
  if (path === DASHBOARD_PAGE) return source.replace(/^import .*|(?<== ).*/gm, '"";');
  // It loads only once, so it would draw a number from the first scenario alone.
  if (path === "cli/base/safe-text.ts") return source.replace("Math.random()", "0.5");
  // An entry point runs once in each process or thread.
  if (isEntryPoint)
    return `${source.replace(/^[\s\S]* from ".*";/, "$& export async function run() {")}}`;
  if (!WITH_THREAD_STATE.test(path)) return source;
  return source.replace(
    VARIABLE,
    (_, exported = "", name, initial) =>
      `${exported}let ${name} = ${initial}; simulated.declareThreadLocal(` +
      `{ get: () => ${name}, set: (value) => { ${name} = value; }, initial: () => ${initial} });`,
  );
}

const IMPORT = /(?<=(?:from |require\(|import\()["'])[\w:/]+(?=["'])/g;
const doesIo = (id: string): boolean =>
  isBuiltin(id) && !PURE_MODULES.test(id.replace("node:", ""));

/** Bun asks no plug-in about a built-in module. Its own version of ws uses native sockets. */
const withSimulatedImports = (source: string): string =>
  source.replace(IMPORT, (id) => {
    if (id === "ws") return join(ROOT, "node_modules/ws/wrapper.mjs");
    return doesIo(id) ? `simulated-${id}` : id;
  });

const plugin = (entries: readonly string[]): BunPlugin => ({
  name: "simulation",
  setup(build) {
    build.onResolve({ filter: /^#test\/simulation\/world\/(kernel|runtime)\// }, ({ path }) => ({
      path: join(ROOT, path.slice(1)),
      external: true,
    }));
    build.onResolve({ filter: /^simulated-/ }, ({ path }) => ({
      path: path.replace("simulated-", ""),
      namespace: "builtin",
    }));
    build.onLoad({ filter: /./, namespace: "builtin" }, ({ path }) => ({
      contents: `module.exports = process.getBuiltinModule("${path}");`,
    }));
    build.onLoad({ filter: /\.[cm]?[jt]s$/ }, ({ path }) => {
      const name = relative(ROOT, path);
      if (name.startsWith("cli/demo/apps/")) return undefined; // imported as text
      const source = readFileSync(path, "utf8");
      const contents = withSimulatedImports(transform(source, name, entries.includes(name)));
      return contents === source
        ? undefined
        : { contents, loader: path.endsWith("ts") ? "ts" : "js" };
    });
  },
});

const keyOf = (expression: string): string => expression.replace(".", "_");

/** Bundles the programs, and lets simulated processes run them. */
export async function loadPrograms(
  name: string,
  programs: Readonly<Record<string, string>>,
): Promise<void> {
  const outdir = join(ROOT, "dist/simulation", `${name}-${process.pid}`);
  process.once("exit", () => rmSync(outdir, { recursive: true }));
  const exports = Object.entries(programs).map(
    ([program, path]) =>
      `export const ${program} = async () => (await import("${ROOT}/${path}")).run();\n`,
  );
  await Bun.write(`${outdir}/programs.mjs`, exports.join(""));
  await Bun.build({
    entrypoints: [`${outdir}/programs.mjs`],
    outdir,
    target: "bun",
    sourcemap: "linked",
    plugins: [plugin(Object.values(programs))],
    define: Object.fromEntries(Object.keys(GLOBALS).map((one) => [one, `simulated.${keyOf(one)}`])),
  });
  const real = new Bun.Transpiler()
    .scanImports(
      readFileSync(`${outdir}/programs.js`, "utf8")
        .replace("// @bun", "")
        .replaceAll("__require(", "require("),
    )
    .map(({ path }) => path)
    .find(doesIo);
  if (real !== undefined)
    throw new Error(`the simulated programs import the real ${real}: correct ${import.meta.path}`);
  const simulated = { declareThreadLocal };
  for (const [expression, property] of Object.entries(Object.getOwnPropertyDescriptors(GLOBALS)))
    Object.defineProperty(simulated, keyOf(expression), property);
  Object.assign(globalThis, { simulated });
  Object.assign(entryPoints, await import(`${outdir}/programs.js`));
}
