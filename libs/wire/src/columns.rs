//! Tables of plain text.

/// A longer cell does not widen its column: one of them would make every line as long.
const WIDEST_CHARS: usize = 200;

/// Formats rows as columns with two spaces between them.
pub fn columns(rows: &[Vec<String>]) -> Vec<String> {
    aligned(rows, WIDEST_CHARS)
}

/// Formats titles and rows as lines of text, with each column as wide as its longest cell.
pub fn table(titles: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut all = vec![titles.iter().map(|title| (*title).to_owned()).collect()];
    all.extend(rows);
    aligned(&all, usize::MAX).into_iter().map(|line| line + "\n").collect()
}

fn aligned(rows: &[Vec<String>], widest_chars: usize) -> Vec<String> {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |i: usize| {
        let lengths = rows.iter().filter_map(|row| row.get(i)).map(|cell| cell.chars().count());
        lengths.filter(|length| *length <= widest_chars).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(width).collect();
    rows.iter().map(|row| lay_out(row, &widths)).collect()
}

fn lay_out(row: &[String], widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in row.iter().zip(widths) {
        if !line.is_empty() {
            line.push_str("  ");
        }
        line.push_str(cell);
        let missing = width.saturating_sub(cell.chars().count());
        line.extend(std::iter::repeat_n(' ', missing));
    }
    line.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let rows =
            vec![vec!["a".to_owned(), "long cell".to_owned(), "x".to_owned()], vec!["bbbb".to_owned(), "c".to_owned()]];
        assert_eq!(columns(&rows), ["a     long cell  x", "bbbb  c"]);
        let rows = [vec!["a".repeat(1000), "b".to_owned()], vec!["c".to_owned(), "d".to_owned()]];
        assert_eq!(columns(&rows)[1], "c  d", "as long as needed");
    }

    #[test]
    fn tables_have_titles_and_no_trailing_blanks() {
        let rows = [vec!["n1".to_owned(), "leads".to_owned()], vec!["node2".to_owned(), String::new()]];
        assert_eq!(table(&["NODE", ""], rows), "NODE\nn1     leads\nnode2\n");
    }
}
