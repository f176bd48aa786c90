// How the demo starts more processes of its own executable. Nothing else is guaranteed on the
// machine, so it also interprets the bookstore's scripts (BUN_BE_BUN) and runs the demo's helpers
// (`meshctl demo part NAME`).

/** Environment that makes the executable run a script file like a plain runtime. */
export const SCRIPT_ENVIRONMENT = { BUN_BE_BUN: "1" };
