//! A bar chart of the ratios to NATS.

const LEFT: f64 = 220.0;
const BAR_MAX: f64 = 420.0;
const TOP: usize = 44;
const ROW: usize = 30;

pub(crate) fn svg(bars: &[(&str, f64)]) -> String {
    let scale = BAR_MAX / bars.iter().map(|(_, ratio)| *ratio).fold(1.0, f64::max);
    let (bottom, parity) = (TOP + ROW * bars.len(), LEFT + scale);
    let height = bottom + ROW;
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{height}" font-family="sans-serif" font-size="13" role="img">
<title>Laneway relative to NATS JetStream</title>
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="24" font-weight="bold">Laneway relative to NATS JetStream (above 1, Laneway is better)</text>
"#
    );
    for (row, (name, ratio)) in bars.iter().enumerate() {
        let (y, width) = (TOP + ROW * row, ratio * scale);
        let label = parity.max(LEFT + width) + 6.0;
        let colour = if *ratio >= 1.0 { "#2b6cb0" } else { "#dd6b20" };
        svg += &format!(
            r#"<text x="12" y="{y}" dy="15">{name}</text>
<rect x="{LEFT}" y="{y}" width="{width:.1}" height="20" fill="{colour}"/>
<text x="{label:.1}" y="{y}" dy="15">{ratio:.2}×</text>
"#
        );
    }
    svg + &format!(
        r#"<path d="M{parity:.1} {TOP}V{bottom}" stroke="black" stroke-dasharray="4"/>
<text x="{parity:.1}" y="{bottom}" dy="15" text-anchor="middle">NATS</text>
</svg>
"#
    )
}
