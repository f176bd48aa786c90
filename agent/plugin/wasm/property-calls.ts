// Host calls for Envoy's attributes and filter state. Zero bytes separate the segments of a path.
import { asciiLowerCase, toByteString } from "#agent/base/bytes.ts";
import type { PropertyValue } from "#agent/plugin/plugin.ts";
import type { HostFunctions } from "#agent/plugin/sandbox/sandbox.ts";
import { type AbiState, STATUS } from "./abi.ts";

const PATH_BYTES_MAX = 1_024;
const LOOKUP_FUEL = 1_000;
/** Envoy stores a module's properties as filter state with the prefix `wasm.`. */
const FILTER_STATE = "filter_state\0wasm.";
const IS_TIME = /(?:\.time|duration|latency)$/;

export function propertyCalls(vm: AbiState): HostFunctions {
  const { memory, meter } = vm.sandbox;
  const readPath = (at: number, length: number): string => {
    meter.spend(LOOKUP_FUEL);
    const path = memory.string(at, length);
    return path.endsWith("\0") ? path.slice(0, -1) : path;
  };
  return {
    proxy_get_property(at, length, pointerOut, lengthOut) {
      const value = length > PATH_BYTES_MAX ? undefined : lookUp(vm, readPath(at, length));
      return value === undefined ? STATUS.notFound : vm.output(value, pointerOut, lengthOut);
    },
    proxy_set_property(at, length, valueAt, valueLength) {
      if (vm.context === undefined) return STATUS.notFound;
      const value = memory.view(valueAt, valueLength).slice();
      vm.context.setMetadata(FILTER_STATE + readPath(at, length), value);
      return STATUS.ok;
    },
  };
}

/** Stored properties never appear below these, so a plug-in cannot forge an absent attribute. */
const IS_ATTRIBUTE =
  /^(?:request|response|connection|upstream|source|destination|node|xds|metadata)\./;

function lookUp(vm: AbiState, path: string): string | Uint8Array | undefined {
  if (path === "plugin_name") return vm.deps.name;
  if (path === "plugin_root_id") return toByteString(vm.code.rootId);
  if (path === "plugin_vm_id") return "";
  const host = vm.context?.host;
  const [first, second, header] = path.split("\0");
  if (
    (first === "request" || first === "response") &&
    (second === "headers" || second === "trailers")
  ) {
    const map = host?.[second](first);
    if (header === undefined) return map?.serialize();
    const values = map?.values(asciiLowerCase(header));
    return values?.length ? values.join(",") : undefined;
  }
  return first === "filter_state" ? host?.metadata.get(path) : attribute(vm, path);
}

function attribute(vm: AbiState, path: string): string | Uint8Array | undefined {
  const host = vm.context?.host;
  const name = path.replaceAll("\0", ".").replace(/^xds\.node\./, "node.");
  const value = host?.property(name) ?? vm.deps.host.property(name);
  if (value !== undefined) return encode(name, value);
  return IS_ATTRIBUTE.test(name) ? undefined : host?.metadata.get(FILTER_STATE + path);
}

/** Numbers are 64-bit little-endian, times are in nanoseconds, and a boolean is one byte. */
function encode(name: string, value: PropertyValue): string | Uint8Array {
  if (typeof value === "string") return value;
  if (typeof value === "boolean") return Uint8Array.of(Number(value));
  const number = IS_TIME.test(name)
    ? BigInt(Math.round(value * 1_000)) * 1_000n
    : BigInt(Math.round(value));
  return new Uint8Array(BigInt64Array.of(number).buffer);
}
