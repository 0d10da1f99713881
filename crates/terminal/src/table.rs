//! Tables in the styles of `kubectl` and `etcdctl`.

use comfy_table::{
    Cell, CellAlignment, ContentArrangement, ContentLineStyle, LineStyle, Table, TableStyle,
    presets,
};
use k3sup_rs_core::error::Failure;

use crate::escape::printable;
use crate::output::line;

/// Creates a `kubectl`-style table: no borders, and spaces between columns.
pub fn table<const N: usize>(header: [&str; N]) -> Table {
    table_of(&header)
}

/// Creates a `kubectl`-style table with a variable number of columns.
pub fn table_of(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    table
}

/// The style of etcdctl's tables (`etcdctl/ctlv3/command/printer_table.go`).
const BOXED: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('+', '-', '+', '+'))
    .header_lines(ContentLineStyle::new('|', '|', '|'))
    .header_separator(LineStyle::new('+', '-', '+', '+'))
    .content_lines(ContentLineStyle::new('|', '|', '|'))
    .bottom_border(LineStyle::new('+', '-', '+', '+'));

/// Prints a table with borders, as etcdctl does.
pub fn boxed(header: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
    let aligned = |text: &str, alignment| Cell::new(text).set_alignment(alignment);
    let row = |row: Vec<String>| {
        row.into_iter().map(|text| aligned(&text, CellAlignment::Right)).collect::<Vec<_>>()
    };
    // A title that cannot be centred exactly is shifted left.
    let title = |(column, title): (usize, &&str)| {
        let width =
            rows.iter().filter_map(|row| row.get(column)).map(|text| text.chars().count()).max();
        let gap = width.unwrap_or(0).saturating_sub(title.len());
        aligned(&format!("{title}{}", " ".repeat(gap % 2)), CellAlignment::Center)
    };
    let titles: Vec<Cell> = header.iter().enumerate().map(title).collect();
    let mut table = Table::new();
    table
        .load_style(BOXED)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(titles)
        .add_rows(rows.into_iter().map(row));
    line(&table.to_string())
}

/// Renders a table without leading padding or trailing whitespace. All control characters are
/// escaped, including colour sequences.
pub fn render(table: &mut Table) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 3));
    }
    table.lines().map(|line| printable(line.trim_end(), false)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_control_the_terminal() {
        let mut table = table(["NAME"]);
        table.add_row(["\u{1b}[2J"]);
        assert_eq!(render(&mut table), "NAME\n\\u001b[2J");
    }

    #[test]
    fn tables_have_no_trailing_blanks() {
        let mut table = table(["NAME", "STATUS"]);
        table.add_row(["server1", "Ready"]);
        assert_eq!(render(&mut table), "NAME      STATUS\nserver1   Ready");
    }
}
