// Saves and restores the operator's CLI contexts around the demo. The demo's context is in the
// operator's own file while it runs, so that printed commands can be pasted. Afterwards the
// previous context is current again.
import { type Contexts, contextsFile, readContexts, writeContexts } from "#cli/client/contexts.ts";
import { CONTEXT } from "./lab/operator.ts";

/** Call before the demo logs in. Returns a function that restores the contexts. */
export function rememberContexts(): () => void {
  const file = contextsFile(process.env);
  const before = readContexts(file);
  // Never restore a context left by a killed demo. If there is exactly one other, it was the
  // current one.
  const others = Object.keys(before.contexts).filter((name) => name !== CONTEXT);
  const current =
    before.current !== CONTEXT ? before.current : others.length === 1 ? others[0] : undefined;
  return () => {
    const { contexts } = readContexts(file);
    if (contexts[CONTEXT] === undefined) return;
    const { [CONTEXT]: _demo, ...others } = contexts;
    const restored: Contexts = { current, contexts: others };
    writeContexts(file, restored);
  };
}
