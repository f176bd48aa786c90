// A script is a list of steps, such as "client send, server close". A contract interprets it.

/** PEM, by the name that scripts use. */
export type Keys = Record<
  string,
  { readonly ca: string; readonly cert?: string; readonly key?: string }
>;

export interface Script {
  /** The words of each step. */
  readonly steps: readonly string[][];
  /** An unused path. */
  readonly path: string;
  readonly keys: Keys;
  /** Records an observation, which must be the same in both worlds. */
  see(...values: unknown[]): void;
}

export type Contract = (script: Script) => unknown;

export interface Input {
  /** By contract. */
  readonly scripts: Readonly<Record<string, readonly string[]>>;
  readonly keys: Keys;
}

/** By contract: each script, followed by its observations. */
export type Output = Record<string, string[][]>;

export function runStep<Result>(
  name: string | undefined,
  actions: Record<string, () => Result>,
): Result {
  const action = actions[name ?? ""];
  if (action === undefined) throw new Error(`the contract lacks the step ${name}`);
  return action();
}

/** Makes a real socket drop its packets. Newer kernels require privileges for it. */
export const SO_ATTACH_FILTER = 26;

export const codeOf = (error: unknown) => (error as NodeJS.ErrnoException | undefined)?.code;
