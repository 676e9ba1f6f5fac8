//! A bar chart of the ratios to NATS.

const LEFT: f64 = 220.0;
const BAR_MAX: f64 = 420.0;
const ROW: usize = 26;

/// Each section has a title and a ratio for each workload.
pub(super) fn svg(sections: &[(String, Vec<(&str, f64)>)]) -> String {
    let ratios = sections
        .iter()
        .flat_map(|(_, bars)| bars)
        .map(|(_, ratio)| *ratio);
    let scale = BAR_MAX / ratios.fold(1.0, f64::max);
    let (parity, mut y, mut body) = (LEFT + scale, ROW * 3 / 2, String::new());
    for (title, bars) in sections {
        body += &format!("<text x=\"12\" y=\"{y}\" dy=\"15\" font-style=\"italic\">{title}</text>\n");
        y += ROW;
        for (name, ratio) in bars {
            let width = ratio * scale;
            let label = parity.max(LEFT + width) + 6.0;
            let colour = if *ratio >= 1.0 { "#2b6cb0" } else { "#dd6b20" };
            body += &format!(
                r#"<text x="12" y="{y}" dy="15">{name}</text>
<rect x="{LEFT}" y="{y}" width="{width:.1}" height="20" fill="{colour}"/>
<path d="M{parity:.1} {y}v{ROW}" stroke="black" stroke-dasharray="4"/>
<text x="{label:.1}" y="{y}" dy="15">{ratio:.1}×</text>
"#
            );
            y += ROW;
        }
    }
    let height = y + ROW;
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{height}" font-family="sans-serif" font-size="13" role="img">
<title>Laneway relative to NATS JetStream</title>
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="24" font-weight="bold">Laneway relative to NATS JetStream, library against library (above 1, Laneway is better)</text>
{body}<text x="{parity:.1}" y="{y}" dy="15" text-anchor="middle">NATS</text>
</svg>
"#
    )
}
