//! Time series as inline SVG.

use minijinja::{Error, ErrorKind, Value};
use plotters::prelude::{
    AreaSeries, ChartBuilder, Color, DrawingAreaErrorKind, IntoDrawingArea, RGBColor, SVGBackend,
};

const SIZE: (u32, u32) = (300, 140);

/// Longer series are averaged, because a denser line is unreadable at this size.
const POINTS_MAX: f64 = 75.0;

/// The style sheet selects by these colours and replaces them with the theme's.
const SERIES_COLORS: [RGBColor; 2] = [RGBColor(0, 0, 1), RGBColor(0, 0, 2)];

/// Ascending multiples and their suffixes.
type Units = [(f64, &'static str); 4];
const COUNT: Units = [(1.0, ""), (1e3, "k"), (1e6, "M"), (1e9, "G")];
const MILLISECONDS: Units = [(1e3, "s"), (6e4, "m"), (3.6e6, "h"), (8.64e7, "d")];

/// Draws up to two fields of `points` over their `timeMs`. A field whose name ends in `Ms` is a duration.
pub(crate) fn draw(points: Vec<Value>, fields: Vec<String>) -> Result<Value, Error> {
    let number = |point: &Value, field: &str| f64::try_from(point.get_attr(field).ok()?).ok();
    let now = points
        .last()
        .and_then(|point| number(point, "timeMs"))
        .unwrap_or_default();
    let series = fields.iter().map(|field| {
        points
            .iter()
            .filter_map(|point| Some((number(point, "timeMs")? - now, number(point, field)?)))
            .collect()
    });
    let units = if fields.iter().any(|field| field.ends_with("Ms")) {
        MILLISECONDS
    } else {
        COUNT
    };
    let mut svg = String::new();
    plot(&mut svg, &series.collect::<Vec<_>>(), units)
        .map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()))?;
    Ok(Value::from_safe_string(svg))
}

fn plot(
    svg: &mut String,
    series: &[Vec<(f64, f64)>],
    units: Units,
) -> Result<(), DrawingAreaErrorKind<std::io::Error>> {
    let span = series.iter().flatten().map(|(x, _)| -x).fold(60_000.0, f64::max);
    let peak = series
        .iter()
        .flatten()
        .map(|(_, y)| *y)
        .fold(4.0 * units[0].0, f64::max);
    let ((x_unit, x_suffix), (y_unit, y_suffix)) = (unit_for(span, MILLISECONDS), unit_for(peak, units));
    let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
    let mut chart = ChartBuilder::on(&area)
        .margin_top(8)
        .margin_right(14)
        .x_label_area_size(22)
        .y_label_area_size(42)
        .build_cartesian_2d(-span / x_unit..0.0, 0.0..peak * 1.1 / y_unit)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .x_labels(5)
        .y_labels(5)
        .x_label_formatter(&|x| {
            if x.abs() < 0.5 {
                "now".to_owned()
            } else {
                format!("{x:.0}{x_suffix}")
            }
        })
        .y_label_formatter(&|y| format!("{y:.0}{y_suffix}"))
        .draw()?;
    for (points, color) in series.iter().zip(SERIES_COLORS) {
        // Recent points are closer together than old ones, so they are grouped by time and not by count.
        let interval = |x: f64| (x / span * POINTS_MAX).ceil();
        let scaled = points
            .chunk_by(|a, b| interval(a.0) >= interval(b.0))
            .map(mean)
            .map(|(x, y)| (x / x_unit, y / y_unit));
        chart
            .draw_series(AreaSeries::new(scaled, 0.0, color.mix(0.1)).border_style(color.stroke_width(2)))?;
    }
    area.present()
}

fn mean(points: &[(f64, f64)]) -> (f64, f64) {
    let count = points.len() as f64;
    points.iter().fold((0.0, 0.0), |sum: (f64, f64), point| {
        (sum.0 + point.0 / count, sum.1 + point.1 / count)
    })
}

/// The largest unit in which the axis labels are whole numbers.
fn unit_for(extent: f64, units: Units) -> (f64, &'static str) {
    units
        .into_iter()
        .rfind(|(unit, _)| extent >= 3.0 * unit)
        .unwrap_or(units[0])
}
