// Assertions for internal errors. A failed assertion closes its connection, counts in
// ironmesh_internal_errors_total and fails any test.

export class Bug extends Error {
  override readonly name = "Bug";
}

export function assert(condition: unknown, claim: string): asserts condition {
  if (!condition) throw new Bug(claim);
}

/** Default branch of an exhaustive switch: compiles only if every case is handled. */
export function unreachable(value: never): never {
  throw new Bug(`unreachable: ${JSON.stringify(value)}`);
}
