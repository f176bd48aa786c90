// The QuotaStore in the embedded store's database.
import type { DatabaseSync } from "node:sqlite";
import type { QuotaStore, QuotaWrite } from "./quota-store.ts";

export const QUOTA_SCHEMA = `
create table quota_head (id integer primary key check (id = 0), revision integer not null, text text not null) strict;
create table quota_segment (id integer primary key, text text not null) strict;`;

type Transaction = <T>(run: () => T) => Promise<T>;
type Head = Awaited<ReturnType<QuotaStore["readHead"]>>;

export class SqliteQuotas implements QuotaStore {
  readonly isShared: boolean = false;
  readonly #db: DatabaseSync;
  readonly #transaction: Transaction;

  constructor(db: DatabaseSync, transaction: Transaction) {
    this.#db = db;
    this.#transaction = transaction;
  }

  readHead(): Promise<Head> {
    return Promise.try(() => this.#head());
  }

  readSegments(): Promise<ReadonlyMap<number, string>> {
    return Promise.try(() => {
      const rows = this.#db.prepare("select id, text from quota_segment").all();
      return new Map(rows.map(({ id, text }) => [Number(id), String(text)]));
    });
  }

  write(change: QuotaWrite): Promise<number | undefined> {
    return this.#transaction(() => this.#write(change));
  }

  #write({ expectRevision, head, put, remove }: QuotaWrite): number | undefined {
    const db = this.#db;
    if (this.#head().revision !== expectRevision) return undefined;
    db.prepare("replace into quota_head values (0, ?, ?)").run(expectRevision + 1, head);
    if (put !== undefined) db.prepare("replace into quota_segment values (?, ?)").run(...put);
    for (const id of remove) db.prepare("delete from quota_segment where id = ?").run(id);
    return expectRevision + 1;
  }

  #head(): Head {
    const row = this.#db.prepare("select text, revision from quota_head").get();
    return (row as Head | undefined) ?? { text: undefined, revision: 0 };
  }
}
