// SHA-256 with node:crypto loaded on first use. A plain import would add 9 ms to the agent's
// startup.

/** Hex. */
export const sha256Hex = (data: string | Uint8Array): string =>
  process.getBuiltinModule("node:crypto").hash("sha256", data, "hex");
