//! HTML helpers. Text from hosts and files is always escaped.

/// Escapes `text` for HTML.
pub(super) fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            character if character.is_control() && character != '\n' => safe.push('?'),
            character => safe.push(character),
        }
    }
    safe
}

/// Renders a table, or a placeholder if there are no rows. Cells that start with `!` are
/// highlighted.
pub(super) fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let cell = |text: &String| match text.strip_prefix('!') {
        Some(highlighted) => format!("<td class=\"bad\">{}</td>", escaped(highlighted)),
        None => format!("<td>{}</td>", escaped(text)),
    };
    let rows: Vec<String> = rows
        .map(|row| format!("<tr>{}</tr>\n", row.iter().map(cell).collect::<Vec<_>>().concat()))
        .collect();
    if rows.is_empty() {
        return "<p class=\"dim\">None.</p>".to_owned();
    }
    let header: Vec<String> =
        header.iter().map(|title| format!("<th>{}</th>", escaped(title))).collect();
    format!(
        "<div class=\"table\"><table>\n<thead><tr>{}</tr></thead>\n<tbody>\n{}</tbody>\n</table></div>",
        header.concat(),
        rows.concat()
    )
}
