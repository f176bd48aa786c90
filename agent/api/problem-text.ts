// Formats a validation problem as one line that starts with its location.
import type { Problem } from "#agent/base/result.ts";

/** `mesh.yaml:12: error: document 2, VirtualService default/reviews: spec.http[0].mirrors is not supported yet` */
export function problemText({ location, document, path, reason, severity }: Problem): string {
  const where = [location, severity, document].filter((part) => part !== undefined);
  return [...where, path === "" ? reason : `${path} ${reason}`].join(": ");
}
