// Calls the server's routes through hono/client, so that a wrong path or field does not compile.
import type { Hono } from "hono";
import type { ClientResponse, hc } from "hono/client";
import type { CliApi } from "#registry/features.ts";

/** Such as `v1.hosts[":name"].$delete({ param: { name } })`. A call resolves with the JSON body. */
export type Routes = Unwrapped<ReturnType<typeof hc<Hono<object, CliApi>>>>;
type Unwrapped<Node> = {
  readonly [Key in keyof Node]: Node[Key] extends (...args: infer Args) => Promise<infer Response>
    ? (...args: Args) => Promise<Success<Response>>
    : Unwrapped<Node[Key]>;
};
type Success<Response> =
  Response extends ClientResponse<infer Body, infer Status, "json">
    ? 200 extends Status
      ? Body
      : never
    : never;

/** Resolves with the parsed body of a successful response, and otherwise rejects. */
type Send = (method: string, path: string, body: string | undefined) => Promise<unknown>;

/** Unlike hono/client alone, this escapes path parameters. It loads the library at the first call. */
export function typedRoutes(send: Send, keys: readonly string[] = []): Routes {
  const call = async ({ param = {}, ...input }: { param?: Record<string, string> } = {}) => {
    const { hc } = await import("hono/client");
    const fetch = (path: string, init: { method: string; body?: string }) =>
      send(init.method, path, init.body);
    const route = keys.reduce<never>(
      (node, key) => node[key],
      hc("", { fetch: fetch as never }) as never,
    );
    const escaped = Object.entries(param).map(([name, text]) => [name, encodeURIComponent(text)]);
    return Reflect.apply(route, undefined, [{ ...input, param: Object.fromEntries(escaped) }]);
  };
  const get = (_: unknown, key: string) => typedRoutes(send, [...keys, key]);
  return new Proxy(call, { get }) as unknown as Routes;
}

/** A boolean as a query parameter. */
export const flag = (isSet: boolean | undefined) =>
  isSet === undefined ? undefined : isSet ? "1" : "0";
