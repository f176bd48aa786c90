// The open streams of one VM, by context id. It is no Map, because the earlier tables of a Map in
// JavaScriptCore keep their entries and link to their successors. Closed streams then survive each
// minor collection, and force a full one (docs/design/plugins.md).

/** Ids stay small integers. They repeat only after this many, so a module's stale id finds nothing. */
const ID_MAX = 0x3fff_ffff;

export class StreamTable<Stream extends { readonly id: number }> {
  size = 0;
  readonly #firstId: number;
  #lastId = ID_MAX;
  /** Indexed by the id's low bits. The length is a power of two, and at most half are used. */
  #slots: (Stream | undefined)[] = [undefined, undefined];

  constructor(firstId: number) {
    this.#firstId = firstId;
  }

  /** Returns the id for the next add(). */
  nextId(): number {
    if (2 * this.size === this.#slots.length) {
      const streams = this.#streams();
      this.#slots = new Array(2 * this.#slots.length).fill(undefined);
      for (const stream of streams) this.#slots[this.#slotOf(stream.id)] = stream;
    }
    do this.#lastId = this.#lastId === ID_MAX ? this.#firstId : this.#lastId + 1;
    while (this.#slots[this.#slotOf(this.#lastId)] !== undefined);
    return this.#lastId;
  }

  add(stream: Stream): void {
    this.#slots[this.#slotOf(stream.id)] = stream;
    this.size++;
  }

  get(id: number): Stream | undefined {
    const stream = this.#slots[this.#slotOf(id)];
    return stream?.id === id ? stream : undefined;
  }

  /** Returns false if no stream has that id. */
  delete(id: number): boolean {
    if (this.get(id) === undefined) return false;
    this.#slots[this.#slotOf(id)] = undefined;
    this.size--;
    return true;
  }

  /** Removes all streams, and returns them in the order of their ids. */
  takeAll(): Stream[] {
    const streams = this.#streams().sort((first, second) => first.id - second.id);
    this.#slots.fill(undefined);
    this.size = 0;
    return streams;
  }

  #streams(): Stream[] {
    return this.#slots.filter((stream) => stream !== undefined);
  }

  #slotOf(id: number): number {
    return id & (this.#slots.length - 1);
  }
}
