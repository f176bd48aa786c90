// Attributes commits, and queries to other servers (ADR 102), to the operator whose request caused
// them. Many layers lie between the two, so the operator travels in the asynchronous context.
import { AsyncLocalStorage } from "node:async_hooks";
import type { OperatorAccess } from "#registry/store/store.ts";

/** Throws the request's error if its operator has lost access. */
type AccessCheck = (access: OperatorAccess) => void;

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
 * The result throws for a commit by the current request's operator, if `access` no longer admits it.
 * Call it in the transaction, which sees other servers' revocations. Controllers' commits pass.
 */
export function authorCheck(): (user: string, access: OperatorAccess) => void {
  const { operator, check } = requests.getStore() ?? {};
  return (user, access) => {
    if (user === operator) check?.(access);
  };
}
