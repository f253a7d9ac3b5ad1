//! Paths and texts on a page, and their SVG. Lengths are points, from the top left corner.

/// The width of a plot in points: one column of a paper with two columns.
pub(super) const WIDTH: f64 = 252.0;

/// The widths of the characters from space to `~`, in thousandths of the font's size. They are the
/// same in Helvetica, Arial and Liberation Sans.
const WIDTHS: [u16; 95] = [
    278, 278, 355, 556, 556, 889, 667, 191, 333, 333, 389, 584, 278, 333, 278, 278, 556, 556, 556,
    556, 556, 556, 556, 556, 556, 556, 278, 278, 584, 584, 584, 556, 1015, 667, 667, 722, 722, 667,
    611, 778, 722, 278, 500, 667, 556, 833, 722, 778, 667, 778, 722, 667, 611, 722, 667, 944, 667,
    667, 611, 278, 278, 278, 469, 556, 333, 556, 556, 500, 556, 556, 278, 556, 556, 222, 222, 500,
    222, 833, 556, 556, 556, 556, 333, 500, 278, 556, 500, 722, 500, 500, 500, 334, 260, 334, 584,
];

pub(super) type Spot = (f64, f64);

pub(super) fn letter_width(letter: char) -> u16 {
    let index = (letter as usize).wrapping_sub(32);
    WIDTHS.get(index).copied().unwrap_or(584)
}

pub(super) fn text_width(text: &str, size: f64) -> f64 {
    let widths = text.chars().map(letter_width).map(f64::from);
    widths.sum::<f64>() * size / 1000.0
}

/// Replaces the characters that XML forbids, and the other control characters.
fn printable(text: &str) -> String {
    text.replace(
        |it: char| it.is_control() || matches!(it, '\u{fffe}' | '\u{ffff}'),
        " ",
    )
}

/// Returns a text as SVG and HTML need it, also in an attribute.
pub(crate) fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('"', "&quot;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

/// Breaks a text into lines of at most `width`. A word is broken only if it is too long for a line.
pub(super) fn wrap(text: &str, size: f64, width: f64) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let room = width - text_width(&format!(" {word}"), size);
        match lines.last_mut() {
            Some(line) if text_width(line, size) <= room => *line += &format!(" {word}"),
            _ => lines.extend(pieces(word, size, width)),
        }
    }
    lines
}

/// Cuts a word into pieces of at most `width`, if possible after the colon or the equals sign of a
/// setting.
fn pieces(word: &str, size: f64, width: f64) -> Vec<String> {
    let mut pieces = Vec::new();
    let mut piece = String::new();
    for letter in word.chars() {
        if text_width(&format!("{piece}{letter}"), size) > width {
            let end = piece
                .rfind([':', '=', '/'])
                .map_or(piece.len(), |at| at + 1);
            pieces.push(piece.drain(..end).collect());
        }
        piece.push(letter);
    }
    pieces.push(piece);
    pieces
}

/// The stroke and fill style of a path. A filled path is closed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ink {
    pub(super) color: u32,
    pub(super) width: f64,
    pub(super) fill: Option<u32>,
}

impl Ink {
    pub(super) const fn line(color: u32, width: f64) -> Self {
        let fill = None;
        Self { color, width, fill }
    }
}

#[derive(Debug)]
pub(super) struct Text {
    /// The start of the text's baseline.
    pub(super) spot: Spot,
    pub(super) size: f64,
    pub(super) is_upright: bool,
    pub(super) text: String,
}

#[derive(Debug)]
pub(super) struct Drawing {
    title: String,
    pub(super) height: f64,
    pub(super) paths: Vec<(Vec<Spot>, Ink)>,
    pub(super) texts: Vec<Text>,
}

impl Drawing {
    pub(super) fn new(title: &str) -> Self {
        Self {
            title: printable(title),
            height: 0.0,
            paths: Vec::new(),
            texts: Vec::new(),
        }
    }

    pub(super) fn path(&mut self, spots: Vec<Spot>, ink: Ink) {
        self.paths.push((spots, ink));
    }

    /// Adds a text. `align` is the fraction of its width that lies left of the position.
    pub(super) fn text(&mut self, (x, y): Spot, align: f64, size: f64, text: &str) {
        self.push_text((x - align * text_width(text, size), y), size, false, text);
    }

    /// Adds a text that runs upwards, with its middle at the spot.
    pub(super) fn upright_text(&mut self, (x, y): Spot, size: f64, text: &str) {
        self.push_text((x, y + text_width(text, size) / 2.0), size, true, text);
    }

    fn push_text(&mut self, spot: Spot, size: f64, is_upright: bool, text: &str) {
        let text = printable(text);
        self.texts.push(Text {
            spot,
            size,
            is_upright,
            text,
        });
    }

    pub(super) fn svg(&self) -> String {
        let height = self.height.ceil();
        let title = escape(&self.title);
        let mut svg = format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}pt" height="{height}pt" viewBox="0 0 {WIDTH} {height}" font-family="Helvetica, Arial, Liberation Sans, sans-serif" stroke-linejoin="round" text-rendering="geometricPrecision" role="img">
<title>{title}</title><rect width="100%" height="100%" fill="#fff"/>
"##
        );
        for (spots, Ink { color, width, fill }) in &self.paths {
            let spots: Vec<_> = spots
                .iter()
                .map(|(x, y)| format!("{x:.2} {y:.2}"))
                .collect();
            let (end, fill) = fill.map_or(("", "none".into()), |it| ("Z", format!("#{it:06x}")));
            svg += &format!(
                "<path d=\"M{}{end}\" fill=\"{fill}\" stroke=\"#{color:06x}\" stroke-width=\"{width}\"/>\n",
                spots.join("L")
            );
        }
        for it in &self.texts {
            let (x, y) = it.spot;
            let size = it.size;
            let text = escape(&it.text);
            let turn = if it.is_upright { " rotate(-90)" } else { "" };
            // The explicit length keeps a wider fallback font within its space.
            let length = text_width(&it.text, size);
            svg += &format!(
                "<text transform=\"translate({x:.2} {y:.2}){turn}\" font-size=\"{size}\" \
                 textLength=\"{length:.2}\" lengthAdjust=\"spacingAndGlyphs\">{text}</text>\n"
            );
        }
        svg + "</svg>\n"
    }
}
