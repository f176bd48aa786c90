// Writes envoy.service.ext_proc.v3.ProcessingRequest. All texts are binary strings.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/service/ext_proc/v3/external_processor.proto
import { BODY_MODES, type ProcessingMode } from "#agent/contracts/filters/ext-proc.ts";
import { ProtobufWriter } from "#agent/protocol/protobuf/writer.ts";

export const PROCESS_PATH = "/envoy.service.ext_proc.v3.ExternalProcessor/Process";

export type MessagePart = { readonly isEnd: boolean } & (
  | { readonly is: "headers" | "trailers"; readonly fields: readonly (readonly [string, string])[] }
  | { readonly is: "body"; readonly bytes: Uint8Array }
);

interface ProcessingRequest {
  readonly direction: "request" | "response";
  readonly part: MessagePart;
  /** Structs by namespace. */
  readonly metadata: object | undefined;
  readonly attributes: object | undefined;
  readonly isObserver: boolean;
  /** Only in a stream's first message. */
  readonly mode: ProcessingMode | undefined;
}

/** The parts of a response have the next number. */
const FIELD = {
  headers: 2,
  body: 4,
  trailers: 6,
  metadata: 8,
  attributes: 9,
  observer: 10,
  config: 11,
};
const KIND = { null: 1, number: 2, string: 3, bool: 4, struct: 5, list: 6 };

export function writeProcessingRequest(request: ProcessingRequest): Uint8Array {
  const { direction, part, metadata, attributes, mode } = request;
  const writer = new RequestWriter();
  if (metadata) writer.nested(FIELD.metadata, () => writer.structs(1, metadata));
  if (attributes) writer.structs(FIELD.attributes, { "envoy.filters.http.ext_proc": attributes });
  if (request.isObserver) writer.number(FIELD.observer, 1);
  if (mode)
    writer.nested(FIELD.config, () => {
      writer.number(1, BODY_MODES.indexOf(mode.request.body));
      writer.number(2, BODY_MODES.indexOf(mode.response.body));
    });
  writer.nested(FIELD[part.is] + Number(direction === "response"), () => writer.part(part));
  return writer.written;
}

class RequestWriter extends ProtobufWriter {
  nested(field: number, write: () => void): void {
    const start = this.open(field);
    write();
    this.close(start);
  }

  part(part: MessagePart): void {
    if (part.isEnd) this.number(part.is === "body" ? 2 : 3, 1);
    if (part.is === "body") this.message(1, part.bytes);
    else
      this.nested(1, () => {
        for (const [name, value] of part.fields)
          this.nested(1, () => {
            this.text(1, name);
            this.message(3, Buffer.from(value, "latin1"));
          });
      });
  }

  structs(field: number, structs: object): void {
    this.#map(field, structs, (struct) => this.#struct(struct as object));
  }

  #struct(struct: object): void {
    this.#map(1, struct, (value) => this.#value(value));
  }

  #map(field: number, entries: object, write: (value: unknown) => void): void {
    for (const [key, value] of Object.entries(entries)) {
      if (value === undefined) continue;
      this.nested(field, () => {
        this.#string(1, key);
        this.nested(2, () => write(value));
      });
    }
  }

  #value(value: unknown): void {
    if (typeof value === "string") this.#string(KIND.string, value);
    else if (typeof value === "number") this.double(KIND.number, value);
    else if (typeof value === "boolean") this.number(KIND.bool, Number(value));
    else if (Array.isArray(value))
      this.nested(KIND.list, () => {
        for (const item of value) this.nested(1, () => this.#value(item));
      });
    else if (value) this.nested(KIND.struct, () => this.#struct(value));
    else this.number(KIND.null, 0);
  }

  #string(field: number, binary: string): void {
    this.textFrom(field, Buffer.from(binary, "latin1"), 0, binary.length);
  }
}
