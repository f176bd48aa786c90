// A copy of a head, from which plug-ins read. It makes strings only for the headers that they ask
// for, and its memory is reused. Converting whole heads was most of a small plug-in's cost.

import { readLatin1 } from "#agent/base/bytes.ts";
import type { PairWriter } from "#agent/plugin/header-pairs.ts";
import {
  type Field,
  type MessageHeaders,
  NO_FIELDS,
  NO_TEXTS,
  type ReceivedFields,
  receivedField,
  valuesIn,
} from "#agent/plugin/http/message-headers.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import { HeadCopy } from "#agent/proxy/http/request/head-copy.ts";
import { readFields } from "./wire.ts";

const FREE_MAX = 512;
const OF_REQUEST = [":authority", ":path", ":method", ":scheme"];
const OF_RESPONSE = [":status"];

/** The unused copies of one thread. */
export class HeadPool {
  readonly #free: StoredHead[] = [];
  readonly #headersMax: number;

  constructor(headersMax: number) {
    this.#headersMax = headersMax;
  }

  take(): StoredHead {
    return this.#free.pop() ?? new StoredHead(this.#headersMax, this.#free);
  }
}

export class StoredHead implements ReceivedFields {
  readonly #copy: HeadCopy;
  readonly #free: StoredHead[];
  #pseudo = OF_REQUEST;
  #more = NO_FIELDS;
  #method = "";
  #scheme = "";
  #status = 0;
  #hostField = -1;
  /** The offsets of a request's target, or of a response's reason phrase. */
  #start = 0;
  #end = 0;

  constructor(headersMax: number, free: StoredHead[]) {
    this.#copy = new HeadCopy(headersMax);
    this.#free = free;
  }

  /** `own` are the fields that the agent writes when it forwards. They hide the client's. */
  ofRequest(head: RequestHead, own: readonly Field[]): this {
    this.#copy.copyFrom(head);
    if (head.hostField >= 0) this.#copy.dropField(head.hostField);
    for (let i = 0; i < own.length; i++) this.#copy.drop((own[i] as Field).name);
    this.#pseudo = OF_REQUEST;
    this.#more = own;
    this.#method = head.method;
    this.#scheme = head.scheme;
    this.#hostField = head.hostField;
    this.#start = head.targetStart - head.start;
    this.#end = head.targetEnd - head.start;
    return this;
  }

  /** `added` are the fields of the route and of other filters. */
  ofResponse(head: ResponseHead, added: readonly Field[]): this {
    this.#copy.copyFrom(head);
    this.#pseudo = OF_RESPONSE;
    this.#more = added;
    this.#status = head.status;
    this.#start = head.reasonStart - head.start;
    this.#end = head.reasonEnd - head.start;
    return this;
  }

  /** A request's target, or a response's reason phrase. */
  get lineText(): string {
    return readLatin1(this.#copy.bytes, this.#start, this.#end);
  }

  get length(): number {
    const { fieldCount, dropped } = this.#copy;
    let count = this.#pseudo.length + this.#more.length + fieldCount;
    for (let i = 0; i < fieldCount; i++) count -= dropped[i] as number;
    return count;
  }

  valuesOf(name: string): readonly string[] {
    if (name.startsWith(":"))
      return this.#pseudo.includes(name) ? [this.#pseudoValue(name)] : NO_TEXTS;
    let values = NO_TEXTS;
    for (let at = this.#copy.find(name); at >= 0; at = this.#copy.find(name, at + 1))
      values = [...values, this.#valueAt(at)];
    return valuesIn(this.#more, name, values);
  }

  list(): readonly Field[] {
    const pseudo = this.#pseudo.map((name) => receivedField(name, this.#pseudoValue(name)));
    return [...pseudo, ...readFields(this.#copy), ...this.#more];
  }

  writeTo(writer: PairWriter, headers: MessageHeaders): void {
    const copy = this.#copy;
    for (const name of this.#pseudo) headers.writeReceived(writer, name, this.#pseudoValue(name));
    // A removed field costs no fuel, so it must not be compared with each removed name.
    const removed = headers.removed.length > 0 ? new Set(headers.removed) : undefined;
    for (let i = 0; i < copy.fieldCount; i++)
      if (copy.dropped[i] === 0 && !removed?.has(copy.name(i).toLowerCase()))
        writer.addField(copy, i);
    for (const { name, value } of this.#more) headers.writeReceived(writer, name, value);
  }

  release(): void {
    this.#copy.clear();
    if (this.#free.length < FREE_MAX) this.#free.push(this);
  }

  #pseudoValue(name: string): string {
    if (name === ":method") return this.#method;
    if (name === ":path") return this.lineText;
    if (name === ":status") return `${this.#status}`;
    if (name === ":scheme") return this.#scheme;
    return this.#hostField < 0 ? "" : this.#valueAt(this.#hostField);
  }

  #valueAt(index: number): string {
    const { bytes, fields } = this.#copy;
    return readLatin1(bytes, fields[index * 4 + 2] as number, fields[index * 4 + 3] as number);
  }
}
