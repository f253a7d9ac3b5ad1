//! A drawing as a PDF of one page.

use std::io::Write;
use std::sync::LazyLock;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use pdf_writer::types::{FontFlags, LineJoinStyle};
use pdf_writer::{Content, Filter, Name, Pdf, Rect, Ref, Str};

use super::drawing::{Drawing, Ink, Spot, Text, WIDTH, letter_width};

const CATALOG: Ref = Ref::new(1);
const PAGE_TREE: Ref = Ref::new(2);
const PAGE: Ref = Ref::new(3);
const CONTENT: Ref = Ref::new(4);
const FONT: Ref = Ref::new(5);
const FONT_DESCRIPTOR: Ref = Ref::new(6);
const FONT_FILE: Ref = Ref::new(7);

/// The name by which the page refers to its font.
const FONT_KEY: Name = Name(b"F");
const ENCODING: Name = Name(b"WinAnsiEncoding");

/// The folders of the font Liberation Sans in Debian, Fedora and Arch, below `/usr/share/fonts`.
const FONT_FOLDERS: [&str; 4] = [
    "truetype/liberation",
    "liberation-sans",
    "liberation-sans-fonts",
    "liberation",
];

/// A compressed TrueType file.
struct PackedFont {
    bytes: Vec<u8>,
    original_length: usize,
}

/// Liberation Sans, or `None` if it is not installed. Publishers require embedded fonts.
static INSTALLED_FONT: LazyLock<Option<PackedFont>> = LazyLock::new(|| {
    let read = |it| std::fs::read(format!("/usr/share/fonts/{it}/LiberationSans-Regular.ttf")).ok();
    let font = FONT_FOLDERS.into_iter().find_map(read)?;
    let mut packed = ZlibEncoder::new(Vec::new(), Compression::default());
    packed.write_all(&font).ok()?;
    Some(PackedFont {
        bytes: packed.finish().ok()?,
        original_length: font.len(),
    })
});

impl Drawing {
    /// Returns the PDF. Without Liberation Sans, its texts use the viewer's Helvetica.
    pub(super) fn pdf(&self) -> Vec<u8> {
        let height = self.height.ceil() as f32;
        let mut content = Content::new();
        content.transform([1.0, 0.0, 0.0, -1.0, 0.0, height]);
        content.set_line_join(LineJoinStyle::RoundJoin);
        for (spots, ink) in &self.paths {
            draw_path(&mut content, spots, ink);
        }
        for text in &self.texts {
            draw_text(&mut content, text);
        }

        let mut pdf = Pdf::new();
        pdf.set_version(1, 4);
        pdf.catalog(CATALOG).pages(PAGE_TREE);
        pdf.pages(PAGE_TREE).kids([PAGE]).count(1);
        pdf.page(PAGE)
            .parent(PAGE_TREE)
            .media_box(Rect::new(0.0, 0.0, WIDTH as f32, height))
            .contents(CONTENT)
            .resources()
            .fonts()
            .pair(FONT_KEY, FONT);
        pdf.stream(CONTENT, &content.finish());
        if let Some(font) = &*INSTALLED_FONT {
            embed_font(&mut pdf, font);
        } else {
            pdf.type1_font(FONT)
                .base_font(Name(b"Helvetica"))
                .encoding_predefined(ENCODING);
        }
        pdf.finish()
    }
}

fn draw_path(content: &mut Content, spots: &[Spot], ink: &Ink) {
    let [red, green, blue] = rgb(ink.color);
    content.set_stroke_rgb(red, green, blue);
    let [red, green, blue] = rgb(ink.fill.unwrap_or(0));
    content.set_fill_rgb(red, green, blue);
    content.set_line_width(ink.width as f32);
    for (index, &(x, y)) in spots.iter().enumerate() {
        match index {
            0 => content.move_to(x as f32, y as f32),
            _ => content.line_to(x as f32, y as f32),
        };
    }
    match ink.fill {
        Some(_) => content.close_fill_nonzero_and_stroke(),
        None => content.stroke(),
    };
}

fn rgb(color: u32) -> [f32; 3] {
    let [_, channels @ ..] = color.to_be_bytes();
    channels.map(|it| f32::from(it) / 255.0)
}

fn draw_text(content: &mut Content, text: &Text) {
    let latin = |letter| u8::try_from(letter).unwrap_or(b'?');
    let letters = Vec::from_iter(text.text.chars().map(latin));
    let (x, y) = text.spot;
    let matrix = if text.is_upright {
        [0.0, -1.0, -1.0, 0.0, x as f32, y as f32]
    } else {
        [1.0, 0.0, 0.0, -1.0, x as f32, y as f32]
    };
    content
        .set_fill_gray(0.0)
        .begin_text()
        .set_font(FONT_KEY, text.size as f32)
        .set_text_matrix(matrix)
        .show(Str(&letters))
        .end_text();
}

fn embed_font(pdf: &mut Pdf, font: &PackedFont) {
    let name = Name(b"LiberationSans");
    let widths = (' '..='ÿ').map(|letter| i32::from(letter_width(letter)));
    // The library has no writer for a simple TrueType font.
    pdf.indirect(FONT)
        .dict()
        .pair(Name(b"Type"), Name(b"Font"))
        .pair(Name(b"Subtype"), Name(b"TrueType"))
        .pair(Name(b"BaseFont"), name)
        .pair(Name(b"Encoding"), ENCODING)
        .pair(Name(b"FontDescriptor"), FONT_DESCRIPTOR)
        .pair(Name(b"FirstChar"), 32)
        .pair(Name(b"LastChar"), 255)
        .insert(Name(b"Widths"))
        .array()
        .items(widths);
    pdf.font_descriptor(FONT_DESCRIPTOR)
        .name(name)
        .flags(FontFlags::NON_SYMBOLIC)
        .bbox(Rect::new(-544.0, -303.0, 1302.0, 980.0))
        .italic_angle(0.0)
        .ascent(905.0)
        .descent(-212.0)
        .cap_height(688.0)
        .stem_v(80.0)
        .font_file2(FONT_FILE);
    pdf.stream(FONT_FILE, &font.bytes)
        .filter(Filter::FlateDecode)
        .pair(Name(b"Length1"), font.original_length as i32);
}
