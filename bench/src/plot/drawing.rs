//! Paths and texts on a page, as SVG and as PDF. Lengths are points, from the top left corner.

use std::io::Write;
use std::sync::LazyLock;

use flate2::Compression;
use flate2::write::ZlibEncoder;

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
/// The folders of the font Liberation Sans in Debian, Fedora and Arch, below `/usr/share/fonts`.
const FONT_FOLDERS: [&str; 4] = [
    "truetype/liberation",
    "liberation-sans",
    "liberation-sans-fonts",
    "liberation",
];

/// The plot font, encoded as a PDF stream object, or `None` if it is not installed. Publishers require
/// embedded fonts.
static FONT: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| {
    let read = |it| std::fs::read(format!("/usr/share/fonts/{it}/LiberationSans-Regular.ttf")).ok();
    let font = FONT_FOLDERS.into_iter().find_map(read)?;
    let mut packed = ZlibEncoder::new(Vec::new(), Compression::default());
    packed.write_all(&font).ok()?;
    let entries = format!("/Filter/FlateDecode/Length1 {}", font.len());
    Some(stream(&entries, &packed.finish().ok()?))
});

pub(super) type Spot = (f64, f64);

fn letter_width(letter: char) -> u16 {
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
    width: f64,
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

    /// Returns the operators that draw the page of a PDF.
    fn operators(&self) -> String {
        let rgb = |color: u32| {
            let [_, red, green, blue] = color.to_be_bytes().map(|it| f64::from(it) / 255.0);
            format!("{red:.3} {green:.3} {blue:.3}")
        };
        let mut page = format!("1 0 0 -1 0 {} cm 1 j\n", self.height.ceil());
        for (spots, Ink { color, width, fill }) in &self.paths {
            page += &format!("{} RG {} rg {width} w", rgb(*color), rgb(fill.unwrap_or(0)));
            for (index, (x, y)) in spots.iter().enumerate() {
                page += &format!(" {x:.2} {y:.2} {}", if index == 0 { 'm' } else { 'l' });
            }
            page += if fill.is_some() { " b\n" } else { " S\n" };
        }
        for it in &self.texts {
            let latin = |letter| format!("{:02x}", u8::try_from(letter).unwrap_or(b'?'));
            let text: String = it.text.chars().map(latin).collect();
            let turn = if it.is_upright {
                "0 -1 -1 0"
            } else {
                "1 0 0 -1"
            };
            let (x, y) = it.spot;
            let size = it.size;
            page += &format!("0 g BT /F {size} Tf {turn} {x:.2} {y:.2} Tm <{text}> Tj ET\n");
        }
        page
    }

    pub(super) fn pdf(&self) -> Vec<u8> {
        let page = format!(
            "<</Type/Page/Parent 2 0 R/MediaBox[0 0 {WIDTH} {}]/Contents 4 0 R\
             /Resources<</Font<</F 5 0 R>>>>>>",
            self.height.ceil()
        );
        let mut objects = vec![
            b"<</Type/Catalog/Pages 2 0 R>>".to_vec(),
            b"<</Type/Pages/Kids[3 0 R]/Count 1>>".to_vec(),
            page.into_bytes(),
            stream("", self.operators().as_bytes()),
        ];
        objects.extend(font_objects());
        let mut pdf = b"%PDF-1.4\n%\x80\x80\x80\x80\n".to_vec();
        let count = objects.len() + 1;
        let mut table = format!("xref\n0 {count}\n0000000000 65535 f \n");
        for (number, object) in (1..).zip(objects) {
            table += &format!("{:010} 00000 n \n", pdf.len());
            pdf.extend(
                [
                    format!("{number} 0 obj\n").as_bytes(),
                    &object,
                    b"\nendobj\n",
                ]
                .concat(),
            );
        }
        let start = pdf.len();
        table += &format!("trailer\n<</Size {count}/Root 1 0 R>>\nstartxref\n{start}\n%%EOF\n");
        [pdf, table.into_bytes()].concat()
    }
}

/// Returns the PDF objects of the font, which are numbered from 5. The font is an embedded
/// Liberation Sans if that is installed, or else the viewer's Helvetica.
fn font_objects() -> Vec<Vec<u8>> {
    let font = "<</Type/Font/Encoding/WinAnsiEncoding/Subtype";
    let Some(file) = &*FONT else {
        return vec![format!("{font}/Type1/BaseFont/Helvetica>>").into_bytes()];
    };
    let widths = (' '..='ÿ').map(|letter| format!("{} ", letter_width(letter)));
    let font = format!(
        "{font}/TrueType/BaseFont/LiberationSans/FirstChar 32/LastChar 255/Widths[{}]\
         /FontDescriptor 6 0 R>>",
        widths.collect::<String>()
    );
    let descriptor = "<</Type/FontDescriptor/FontName/LiberationSans/Flags 32/ItalicAngle 0\
        /FontBBox[-544 -303 1302 980]/Ascent 905/Descent -212/CapHeight 688/StemV 80\
        /FontFile2 7 0 R>>";
    vec![font.into_bytes(), descriptor.into(), file.clone()]
}

fn stream(entries: &str, bytes: &[u8]) -> Vec<u8> {
    let head = format!("<<{entries}/Length {}>>\nstream\n", bytes.len());
    [head.as_bytes(), bytes, b"\nendstream"].concat()
}
