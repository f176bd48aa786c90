// Tests metric rendering, access log batching, log escaping and request ids.
import { describe, expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { LineLog } from "#agent/base/log.ts";
import { AccessLog } from "#agent/observe/logs/access-log.ts";
import { RequestIds } from "#agent/observe/logs/request-id.ts";
import { renderPrometheus } from "#agent/observe/metrics/prometheus.ts";
import { type SeriesAnnouncement, SeriesTable } from "#agent/observe/metrics/series.ts";

function table(cells = 2048) {
  const series: SeriesAnnouncement[] = [];
  const made = new SeriesTable({ cells }, (s) => series.push(s));
  return { table: made, view: { memory: made.memory, series } };
}

describe("metrics", () => {
  test("the same series of two threads is added up and shown once", () => {
    const one = table();
    const two = table();
    one.table.counter("ironmesh_things_total", { kind: "a" }).add(2);
    two.table.counter("ironmesh_things_total", { kind: "a" }).add();
    two.table.counter("ironmesh_things_total", { kind: 'say "b"' }).add();
    expect(renderPrometheus([one.view, two.view])).toBe(
      '# TYPE ironmesh_things_total counter\nironmesh_things_total{kind="a"} 3\n' +
        'ironmesh_things_total{kind="say \\"b\\""} 1\n',
    );
  });

  test("a histogram shows cumulative buckets, sum and count", () => {
    const { table: t, view } = table();
    const histogram = t.histogram("ms", {}, [1, 10]);
    for (const value of [0.5, 1, 5, 50]) histogram.observe(value);
    expect(renderPrometheus([view])).toBe(
      '# TYPE ms histogram\nms_bucket{le="1"} 2\nms_bucket{le="10"} 3\nms_bucket{le="+Inf"} 4\nms_sum 56.5\nms_count 4\n',
    );
  });

  test("a series that is registered again is the same cell", () => {
    const { table: t, view } = table();
    t.counter("n").add();
    t.counter("n").add();
    expect(renderPrometheus([view])).toBe("# TYPE n counter\nn 2\n");
    expect(view.series).toHaveLength(1);
  });

  test("more labels than fit fall into one overflow series and nothing is lost", () => {
    const { table: t, view } = table(520);
    for (let i = 0; i < 1000; i++) t.counter("n", { path: String(i) }).add();
    const text = renderPrometheus([view]);
    const sum = [...text.matchAll(/\} (\d+)$/gm)].reduce((all, m) => all + Number(m[1]), 0);
    expect(sum).toBe(1000);
    expect(text).toContain('n{overflow="true"} 992');
  });
});

test("control characters from a peer are escaped in logs", () => {
  const fields = { user_agent: "x\u009b2J\u007f\u202ey" };
  const written: string[] = [];
  const write = (text: string): void => void written.push(text);
  const log = new AccessLog("on", { write: (line) => write(`${line}\n`), writeAudit() {} });
  log.add(fields);
  new LineLog("info", { write, wallMs: () => 0 }).info("said", fields);
  for (const line of written) {
    expect(line).toMatch(/^[ -~]+\n$/);
    expect(JSON.parse(line)).toMatchObject(fields);
  }
  expect(written).toHaveLength(2);
});

describe("access log", () => {
  const log = (mode: AccessLog["mode"]) => new AccessLog(mode, { write() {}, writeAudit() {} });

  test("mode off logs nothing, errors logs errors, and on logs everything", () => {
    expect(log("off").wants(true)).toBe(false);
    expect(log("errors").wants(false)).toBe(false);
    expect(log("errors").wants(true)).toBe(true);
    expect(log("on").wants(false)).toBe(true);
  });
});

test("a request id is a random UUID of version 4", () => {
  const out = new Uint8Array(100);
  const ids = new RequestIds(new SeededRandom(3));
  const decoder = new TextDecoder();
  const fields = Array.from({ length: 500 }, () =>
    decoder.decode(out.subarray(0, ids.write(out, 0))),
  );
  for (const field of fields)
    expect(field).toMatch(
      /^x-request-id: [0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}\r\n$/,
    );
  const bitsAt = (at: number): number => Math.log2(new Set(fields.map((one) => one[at])).size);
  expect([...(fields[0] ?? "")].reduce((bits, _, at) => bits + bitsAt(at), 0)).toBe(122);
});
