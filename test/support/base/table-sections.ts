// Reads a Markdown file of headings, `yaml` blocks and tables. Returns each row with the YAML that
// applies to it.

/** Cells by the name of their column. */
export type Row = Readonly<Record<string, string>>;

export interface TableRow {
  readonly section: string;
  /** The last `yaml` block before the row. */
  readonly yaml: string;
  readonly line: number;
  readonly row: Row;
}

export function readRows(text: string): TableRow[] {
  const reader = new TableReader();
  text.split("\n").forEach((line, i) => {
    reader.read(line, i + 1);
  });
  return reader.rows;
}

class TableReader {
  readonly rows: TableRow[] = [];
  #section = "";
  #yaml = "";
  #isYaml = false;
  /** Column names of the current table. */
  #columns: string[] | undefined;

  read(line: string, number: number): void {
    if (line.startsWith("```")) {
      this.#isYaml = line === "```yaml";
      if (this.#isYaml) this.#yaml = "";
    } else if (this.#isYaml) this.#yaml += `${line}\n`;
    else if (line.startsWith("|")) this.#readRow(cellsOf(line), number);
    else {
      this.#columns = undefined;
      if (/^#+ /.test(line)) this.#section = line.replace(/^#+ /, "");
    }
  }

  #readRow(cells: string[], line: number): void {
    const columns = this.#columns;
    if (columns === undefined) this.#columns = cells;
    else if (!cells.every((cell) => /^-{3,}$/.test(cell)))
      this.rows.push({
        section: this.#section,
        yaml: this.#yaml,
        line,
        row: Object.fromEntries(cells.map((cell, i) => [columns[i] ?? "", cell])),
      });
  }
}

const cellsOf = (line: string): string[] =>
  line
    .split(/(?<!\\)\|/)
    .slice(1, -1)
    .map((cell) =>
      cell
        .trim()
        .replaceAll("\\|", "|")
        .replace(/^`(.*)`$/, "$1"),
    );
