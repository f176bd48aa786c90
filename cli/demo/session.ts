// Runs the demo once on this machine: checks the prerequisites, and cleans up everything on any
// exit.

import { messageOf } from "#agent/base/errors.ts";
import { rememberContexts } from "./context.ts";
import { findConsul, NO_CONSUL } from "./lab/consul.ts";
import { Demo, type MakeDemo } from "./lab/demo.ts";
import { findDeno } from "./lab/deno.ts";
import { Progress } from "./lab/progress.ts";
import { missingRequirements, missingRootlessRequirements } from "./lab/requirements.ts";
import { ROOTLESS_NOTICE } from "./lab/rootless.ts";
import { runningDemo } from "./lab/run-directory.ts";
import { RUN_DIRECTORY } from "./parts/layout.ts";
import { IS_ROOTLESS } from "./parts/privileges.ts";
import { addSystemPaths } from "./parts/system-programs.ts";

export interface SessionOptions {
  readonly isCheck: boolean;
  /** The command that starts meshctl on this machine. */
  readonly meshctl: readonly string[];
  readonly needsConsul: boolean;
  /** The store for the mesh's state. */
  readonly registry: "embedded" | "consul";
  /** The runtime of the config server and agents. */
  readonly runtime: "bun" | "deno" | "mixed";
  /** After a failure, leaves everything running until a signal. */
  readonly keepsFailed: boolean;
  /** Runs the tour or the check. Resolves to the exit code. */
  run(makeDemo: MakeDemo, progress: Progress, interrupted: Promise<void>): Promise<number>;
}

/** The check must not touch the operator's own contexts. The tour has to. */
const CHECK_CONTEXTS = `${RUN_DIRECTORY}/contexts.json`;
/** The shell's exit code for a command killed by SIGINT. */
const INTERRUPTED = 130;

/** Resolves to the exit code. */
export async function runSession(options: SessionOptions): Promise<number> {
  addSystemPaths();
  const obstacles = IS_ROOTLESS
    ? missingRootlessRequirements(options.needsConsul)
    : await missingRequirements();
  const other = runningDemo();
  if (other !== undefined)
    obstacles.push(`A demo is already running (process ${other}): stop it with \`kill ${other}\`.`);
  const consul = findConsul();
  if (options.needsConsul && !IS_ROOTLESS && consul === undefined) obstacles.push(NO_CONSUL);
  const deno = options.runtime === "bun" ? undefined : findDeno(options.runtime);
  if (process.versions.bun === undefined)
    obstacles.push("The demo's apps need Bun: run `npm start -- --runtime deno` in the checkout.");
  if (typeof deno === "string") obstacles.push(deno);
  if (obstacles.length > 0) {
    process.stderr.write(`${obstacles.join("\n")}\n`);
    return 1;
  }
  const { promise: interrupted, resolve: interrupt } = Promise.withResolvers<void>();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) process.on(signal, interrupt);
  // A closed terminal must not prevent the cleanup.
  process.stdout.on("error", () => undefined);
  const progress = new Progress(process.stdout);
  if (IS_ROOTLESS) progress.line(ROOTLESS_NOTICE);
  const { isCheck } = options;
  const contexts = isCheck ? { contextsFile: CHECK_CONTEXTS } : {};
  const demos: Demo[] = [];
  const makeDemo: MakeDemo = (on) => {
    const made = new Demo(options.meshctl, progress, {
      ...contexts,
      ...(on === "consul" && consul !== undefined ? { consul } : {}),
      ...(typeof deno === "object" ? { deno } : {}),
    });
    demos.push(made);
    return made;
  };
  const restoreContexts = isCheck ? () => undefined : rememberContexts();
  try {
    return await untilOver(makeDemo, demos, progress, options, interrupted);
  } finally {
    progress.step(`removing every ${IS_ROOTLESS ? "file" : "namespace, rule"} and process`);
    progress.close();
    restoreContexts();
    for (const demo of demos) await demo.stop();
    progress.clear();
  }
}

async function untilOver(
  makeDemo: MakeDemo,
  demos: readonly Demo[],
  progress: Progress,
  { isCheck, keepsFailed, run }: SessionOptions,
  interrupted: Promise<void>,
): Promise<number> {
  const story = run(makeDemo, progress, interrupted);
  const finished = story.catch((cause: unknown) => {
    const demo = demos.at(-1);
    if (demo?.lab.isDown === true) return INTERRUPTED;
    progress.line(`The demo failed: ${messageOf(cause)}`);
    demo?.keepLogs();
    return 1;
  });
  const code = await Promise.race([finished, interrupted.then(() => (isCheck ? INTERRUPTED : 0))]);
  if (code === 1 && keepsFailed) {
    progress.line("Everything is left running (--keep); Ctrl-C removes it.");
    await interrupted;
  }
  return code;
}
