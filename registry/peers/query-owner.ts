// Attributes queries to other servers to the operator whose request caused them (ADR 102). Many
// layers of views lie between the two, so the name travels in the request's asynchronous context.
import { AsyncLocalStorage } from "node:async_hooks";

const requests = new AsyncLocalStorage<{ operator: string }>();

/** Runs one HTTP request, whose operator is not known yet. */
export const runAsRequest = <T>(serve: () => T): T => requests.run({ operator: "" }, serve);

/** Call it once the request is authenticated. Does nothing outside runAsRequest(). */
export function setQueryOwner(operator: string): void {
  const request = requests.getStore();
  if (request !== undefined) request.operator = operator;
}

/** Empty for the server's own queries. */
export const queryOwner = (): string => requests.getStore()?.operator ?? "";
