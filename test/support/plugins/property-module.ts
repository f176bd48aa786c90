// A proxy-wasm module that records properties and headers in each phase of a request. A later request
// with the header `x-report` receives the record.
import { call, hostCall, onHeaders, pluginModule } from "./wat.ts";

const PHASES = ["request", "response", "log"];
/** Above the names. Each entry is a status, a length and the value. */
const RECORD_AT = 8_192;

/** A name is a property's path with `/` between its segments, `request NAME` or `response NAME`. */
export function propertyModule(names: readonly string[]): Promise<Uint8Array<ArrayBuffer>> {
  let data = "x-report";
  const reads = names.map((name) => {
    const [path = "", header] = name.split(" ");
    const place = [16 + data.length, (header ?? path).length, 4, 0];
    data += header ?? path;
    if (header === undefined) return call("record", call("get_property", ...place));
    return call("record", call("get_header_map_value", path === "request" ? 0 : 2, ...place));
  });
  const length = "(i32.load (i32.const 0))";
  const recorded = `(i32.sub (global.get $end) (i32.const ${RECORD_AT}))`;
  return pluginModule(`
    ${hostCall("get_property", 4)} ${hostCall("get_header_map_value", 5)} ${hostCall("send_local_response", 8)}
    (data (i32.const 16) "${data.replaceAll("/", "\\00")}")
    (global $end (mut i32) (i32.const ${RECORD_AT}))
    (func $record (param $status i32)
      (if (local.get $status) (then (i32.store (i32.const 0) (i32.const 0))))
      (i32.store (global.get $end) (local.get $status))
      (i32.store offset=4 (global.get $end) ${length})
      (global.set $end (i32.add (global.get $end) (i32.const 8)))
      (memory.copy (global.get $end) (i32.const 65536) ${length})
      (global.set $end (i32.add (global.get $end) ${length})))
    (func $read ${reads.join(" ")})
    (func (export "proxy_on_context_create") (param i32 i32))
    ${onHeaders(`
      (if (i32.eqz ${call("get_header_map_value", 0, 16, 8, 4, 0)})
        (then (drop ${call("send_local_response", 200, 0, 0, RECORD_AT, recorded, 0, 0, -1)}) (return (i32.const 1))))
      (global.set $end (i32.const ${RECORD_AT})) (call $read)`)}
    ${onHeaders("(call $read)", "response")}
    (func (export "proxy_on_log") (param i32) (call $read))`);
}

/** Returns binary strings by `PHASE: NAME`. */
export function readRecord(
  names: readonly string[],
  body: string,
): Map<string, string | undefined> {
  const bytes = Buffer.from(body, "latin1");
  const values = new Map<string, string | undefined>();
  let at = 0;
  for (const phase of PHASES)
    for (const name of names) {
      const end = at + 8 + bytes.readUInt32LE(at + 4);
      values.set(`${phase}: ${name}`, bytes[at] === 0 ? body.slice(at + 8, end) : undefined);
      at = end;
    }
  return values;
}
