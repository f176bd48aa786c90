// Dispatches to the helpers that the demo starts inside its hosts (`meshctl demo part NAME`).
// Internal.
import type { LoadConfig } from "./load.ts";
import type { ResolverConfig } from "./resolver.ts";

export type PartName = "resolver" | "relay" | "load";

/** `input` is JSON. Only the selected helper is loaded. */
export async function servePart(name: string, input: string): Promise<void> {
  const config: unknown = JSON.parse(input);
  switch (name as PartName) {
    case "resolver":
      return (await import("./resolver.ts")).serveResolver(config as ResolverConfig);
    case "relay":
      return (await import("./relay.ts")).serveRelay(config as readonly string[]);
    case "load":
      return (await import("./load.ts")).serveLoad(config as LoadConfig);
    default:
      throw new Error(`the demo has no part ${name}`);
  }
}
