// The input and the result of one comparison. All text is bytes, one per character.

export type Field = readonly [name: string, value: string];

export interface Message {
  /** `METHOD TARGET` of a request, the status of a response, or `TCP` or `TLS` for opaque bytes. */
  readonly start: string;
  /** Trailers are included, and their names begin with `trailer `. */
  readonly fields: readonly Field[];
  readonly body: string;
}

/** `reset` ends the connection or stream without a response. */
export type AppResponse = "nothing" | "reset" | (Message & { readonly interim?: Message });

export interface Call {
  /** Appears in a failure. */
  readonly name: string;
  /** As in the tables of test/routes (outbound) or test/decisions (inbound). */
  readonly caller: string;
  readonly service: string;
  readonly port: number;
  readonly protocol: "HTTP/1.1" | "HTTP/2" | "TCP" | "TLS";
  /** For TLS, `start` is the server name. */
  readonly request: Message;
  /** A service's response to each attempt. The last one repeats. */
  readonly responses: readonly AppResponse[];
  /** When the client gives up. Default: later than any timeout of a scenario. */
  readonly waitMs?: number;
}

/** Istio's resources, and the calls that are made under them. */
export interface Scenario {
  readonly yaml: string;
  readonly calls: readonly Call[];
  /** Overlaps the calls' delays and timeouts. Apps can distinguish only HTTP calls. */
  readonly isConcurrent?: boolean;
}

export interface AppRequest extends Message {
  /** `SERVICE:PORT`. */
  readonly destination: string;
  /** The endpoint's version. Undefined if the proxy was free to choose it. */
  readonly version: string | undefined;
}

export interface ClientResult {
  readonly interim: readonly Message[];
  /** Its `start` is `closed` or `nothing` if there was no response. */
  readonly response: Message;
}

export interface Outcome extends ClientResult {
  /** One for each attempt and each mirror. */
  readonly requests: readonly AppRequest[];
}

export const OK: Message = { start: "200", fields: [], body: "ok" };
export const bare = (start: string, body = ""): Message => ({ start, fields: [], body });

export const valuesOf = ({ fields }: Message, name: string): string[] =>
  fields.flatMap(([own, value]) => (own.toLowerCase() === name ? [value] : []));

/** Reads the tables' `START; name: value; body: text`. */
export function messageOfCell(cell: string): Message {
  const [start = "", ...parts] = Buffer.from(cell).toString("latin1").split(/ *; +/);
  const all = parts.map((part): Field => {
    const colon = part.indexOf(":");
    return [part.slice(0, colon), part.slice(colon + 1).replace(/^ +/, "")];
  });
  const body = all.find(([name]) => name === "body")?.[1] ?? "";
  return { start, fields: all.filter(([name]) => name !== "body"), body };
}

export const cellOf = ({ start, fields, body }: Message): string =>
  [start, ...fields.map((field) => field.join(": ")), ...(body ? [`body: ${body}`] : [])].join(
    "; ",
  );
