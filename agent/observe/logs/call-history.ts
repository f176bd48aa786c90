// The last logged calls of one workload and direction, for `meshctl logs`. Nearly all are
// overwritten unread, so each is copied into reused memory and formatted only for a reader.
import { TAIL_MAX } from "#agent/api/session/taps.ts";
import { NO_BYTES, readText } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { LogLine, renderRecord } from "#agent/contracts/logs/log-line.ts";
import {
  type AccessRecord,
  LINE_BYTES_MAX,
  type LoggedCall,
  recordedCall,
} from "#agent/contracts/logs/logged-call.ts";

export class CallHistory {
  readonly #calls: StoredCall[] = [];
  #next = 0;

  add(call: LoggedCall): void {
    if (this.#next === this.#calls.length) this.#calls.push(new StoredCall(call.traffic));
    this.#calls[this.#next]?.copyFrom(call);
    this.#next = (this.#next + 1) % TAIL_MAX;
  }

  /** The oldest call comes first. */
  read(): LoggedCall[] {
    const calls = [...this.#calls.slice(this.#next), ...this.#calls.slice(0, this.#next)];
    return calls.map((call) => call.read());
  }
}

class StoredCall {
  #traffic: LoggedCall["traffic"];
  #isFailed = false;
  /** Two items for each field: its name and value, or the end of its text in #bytes and its name. */
  readonly #items: (string | number)[] = [];
  #bytes = NO_BYTES;

  constructor(traffic: LoggedCall["traffic"]) {
    this.#traffic = traffic;
  }

  /** A record that is longer than a line is truncated like one, which bounds the memory. */
  copyFrom({ traffic, isFailed, record }: LoggedCall): void {
    this.#traffic = traffic;
    this.#isFailed = isFailed;
    if (!this.#copyFields(record))
      this.#copyFields(JSON.parse(new LogLine().render(renderRecord, record).toString()));
  }

  /** Returns false if the record is too long. */
  #copyFields(record: AccessRecord): boolean {
    const items = this.#items;
    let count = 0;
    let chars = 0;
    let end = 0;
    for (const name in record) {
      const value = record[name];
      if (typeof value === "object") {
        const start = end;
        end += value.end - value.start;
        if (end > LINE_BYTES_MAX) return false;
        if (end > this.#bytes.length) this.#grow(end);
        copyBytes(value.bytes, value.start, value.end, this.#bytes, start);
        items[count++] = end;
        items[count++] = name;
      } else if (value !== undefined) {
        if (typeof value === "string") chars += value.length;
        items[count++] = name;
        items[count++] = value;
      }
    }
    if (count < items.length) items.length = count;
    return chars + end <= LINE_BYTES_MAX;
  }

  #grow(length: number): void {
    const grown = new Uint8Array(length + 128);
    grown.set(this.#bytes);
    this.#bytes = grown;
  }

  read(): LoggedCall {
    const record: Record<string, string | number> = {};
    let start = 0;
    for (let i = 0; i < this.#items.length; i += 2) {
      const [first = "", second = ""] = this.#items.slice(i, i + 2);
      if (typeof first === "string") record[first] = second;
      else {
        record[second] = readText(this.#bytes, start, first);
        start = first;
      }
    }
    return recordedCall(this.#traffic, this.#isFailed, record);
  }
}
