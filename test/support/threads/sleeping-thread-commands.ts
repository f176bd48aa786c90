// The commands and shared memory cells between a test and sleeping-thread.ts.

export const WORKS = ["promise", "import", "file", "lookup", "crypto"] as const;
export type Work = (typeof WORKS)[number];

export type Order =
  | { readonly is: "cells"; readonly cells: Int32Array }
  | { readonly is: "nothing" }
  | { readonly is: "turn"; readonly turns: number; readonly holds: boolean }
  | { readonly is: "work"; readonly work: Work; readonly url: string };

/**
 * `done`: the number of completed orders. `asleepAfter`: that number when the loop last went to
 * sleep.
 */
export const CELLS = { done: 0, asleepAfter: 1, released: 2 } as const;
