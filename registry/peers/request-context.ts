// Attributes commits, and queries to other servers (ADR 102), to the operator whose request caused
// them. Many layers lie between the two, so the operator travels in the asynchronous context.
import { AsyncLocalStorage } from "node:async_hooks";

/** Resolves to the request's error if its operator has lost access. */
type AccessCheck = () => Promise<Error | undefined>;

const requests = new AsyncLocalStorage<{ operator: string; check?: AccessCheck | undefined }>();

/** Runs one HTTP request, whose operator is not known yet. */
export const runAsRequest = <T>(serve: () => T): T => requests.run({ operator: "" }, serve);

/** Call it once the request is authenticated. Does nothing outside runAsRequest(). */
export function setQueryOwner(operator: string): void {
  const request = requests.getStore();
  if (request !== undefined) request.operator = operator;
}

/** Empty for the server's own queries. */
export const queryOwner = (): string => requests.getStore()?.operator ?? "";

/** Clear the check at the request's end, because timers that it started inherit its context. */
export function setAccessCheck(check: AccessCheck | undefined): void {
  const request = requests.getStore();
  if (request !== undefined) request.check = check;
}

/**
 * Checks the current request's access again. The result throws for a commit by its operator if that
 * access has ended. Commits of controllers that the request has triggered pass.
 */
export async function authorCheck(): Promise<(user: string) => void> {
  const request = requests.getStore();
  const error = await request?.check?.();
  return (user) => {
    if (error !== undefined && user === request?.operator) throw error;
  };
}
