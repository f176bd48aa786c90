// Result type for expected errors, such as bad input (STYLE, "Errors"). Internal errors throw: see
// assert.ts.

export type Ok<T> = { readonly ok: true; readonly value: T };
export type Err<E> = { readonly ok: false; readonly error: E };
export type Result<T, E> = Ok<T> | Err<E>;

export const ok = <T>(value: T): Ok<T> => ({ ok: true, value });
export const err = <E>(error: E): Err<E> => ({ ok: false, error });

/** One validation problem in a user's input: its location, the reason and how to fix it. */
export interface Problem {
  /** File and line when known, e.g. `mesh.yaml:12`. */
  readonly location?: string;
  /** Which resource, e.g. `VirtualService default/reviews`. */
  readonly document?: string;
  /** Field path inside the document, e.g. `spec.http[0].route[1].weight`. */
  readonly path: string;
  readonly reason: string;
  /** A `warning` is reported and processing continues. An `error` rejects the whole input. */
  readonly severity: "error" | "warning";
}
