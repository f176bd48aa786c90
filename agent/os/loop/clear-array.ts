// Empties a short array on a hot path. In Bun, `array.length = 0` calls into the runtime even for
// an empty array, whereas pop() is compiled inline.

export function clearArray(array: unknown[]): void {
  while (array.length > 0) array.pop();
}
