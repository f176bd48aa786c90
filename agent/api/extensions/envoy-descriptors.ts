// Translates the `rate_limits` of an Envoy route or virtual host to the descriptors of a RateLimit.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/config/route/v3/route_components.proto#config-route-v3-ratelimit
import type { ProtoMessage } from "./proto-json.ts";

export type Operation = Partial<Record<"paths" | "methods" | "hosts" | "ports", string[]>>;

interface DescriptorEntry {
  readonly key: string;
  readonly value?: string | undefined;
  readonly header?: string | undefined;
  readonly address?: true;
}

export interface Descriptor {
  readonly operation: Operation;
  readonly entries: readonly DescriptorEntry[];
}

const OPERATION_FIELDS = new Map<unknown, keyof Operation>([
  [":path", "paths"],
  [":method", "methods"],
  [":authority", "hosts"],
]);

/** Actions without an equivalent stay unread. */
export function readDescriptor(rateLimit: ProtoMessage, scope: Operation): Descriptor {
  const operation = { ...scope };
  const entries = rateLimit.list("actions").flatMap((action): DescriptorEntry[] => {
    if (action.value("remote_address") !== undefined)
      return [{ key: "remote_address", address: true }];
    const kind = ["request_headers", "generic_key", "header_value_match"].find((one) =>
      action.has(one),
    );
    if (kind === undefined) return [];
    const fields = action.message(kind);
    const key = fields.text("descriptor_key") ?? (kind === "generic_key" ? kind : "header_match");
    if (kind === "request_headers") return [{ key, header: fields.text("header_name") }];
    fields.oneOf("expect_match", [true]);
    for (const header of fields.list("headers")) Object.assign(operation, readHeaderMatch(header));
    return [{ key, value: fields.text("descriptor_value") }];
  });
  return { operation, entries };
}

function readHeaderMatch(header: ProtoMessage): Operation {
  const field = OPERATION_FIELDS.get(header.text("name"));
  if (field === undefined) return header.reject("name", "has no equivalent") ?? {};
  const match = header.message("string_match");
  const [exact, prefix, suffix] = ["exact", "prefix", "suffix"].map(
    (how) => match.text(how) ?? header.text(`${how}_match`),
  );
  const pattern = exact ?? (prefix && `${prefix}*`) ?? (suffix && `*${suffix}`);
  return pattern ? { [field]: [pattern] } : {};
}

/** The requests that produce the entries of a local limit's descriptor. Undefined: no operation selects them. */
export function operationOfEntries(
  wanted: readonly ProtoMessage[],
  descriptors: readonly Descriptor[],
): Operation | undefined {
  const pairs = wanted.map((one) => ({ key: one.text("key"), value: one.text("value") }));
  for (const { operation, entries } of descriptors) {
    const parts = entries.map((entry, i) => {
      const { key, value } = pairs[i] ?? {};
      const field = OPERATION_FIELDS.get(entry.header);
      if (key !== entry.key || value === undefined) return undefined;
      return value === entry.value ? {} : field && { [field]: [value] };
    });
    if (parts.length === pairs.length && parts.every(Boolean))
      return Object.assign({}, operation, ...parts);
  }
  return undefined;
}
