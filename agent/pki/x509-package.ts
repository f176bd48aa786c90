// Loads @peculiar/x509 2.x after the polyfill that it needs. Static imports do not guarantee that
// order for CommonJS packages: the runtime evaluates them on load, but a split build at the start
// of their importer. A dynamic import does guarantee it.
import "reflect-metadata";

export const x509 = await import("@peculiar/x509");
