use super::drawing::{Text, WIDTH, text_width};
use super::*;
use crate::random::Random;

const NAMES: &str = "mine btree varve lmdb etcd redb fjall sqlite memory zookeeper <&> \
    rocksdb:compression=kLZ4Compression:bottommost_compression=kZSTD:write_buffer_size=256M";

fn random_plot(seed: u64) -> Plot {
    let mut random = Random::new(seed);
    let mut below = |limit: u64| random.next_u64() % limit;
    let axis = |it, label| [Axis::linear, Axis::log][it as usize](label);
    let x = axis(below(2), "keys");
    let y = axis(below(2), "latency (µs)");
    let caption = "One node, 1,000 clients. ".repeat(below(9) as usize);
    let mut plot = match below(2) {
        0 => Plot::bars("Bars", &caption, y),
        _ => Plot::curves("Curves", &caption, x, y),
    };
    plot.add_warnings(&vec!["a/".repeat(90); below(2) as usize]);
    let decades = below(90) + 1;
    for name in NAMES.split(' ').take(below(13) as usize) {
        for group in ["A", "a group with a long name", "read-modify-write"] {
            let [x, y] = [0; 2].map(|_| match below(12) {
                0 => [0.0, f64::NAN, f64::INFINITY, -1.0][below(4) as usize],
                _ => 10_f64.powf(below(decades) as f64 / 10.0 - 2.0),
            });
            let y = Estimate::within(y, below(120) as f64);
            match plot.x {
                Some(_) => plot.add(name, x, y),
                None => plot.add_bar(name, group, y),
            }
        }
    }
    plot
}

/// Returns the left, top, right and bottom edge.
fn edges(it: &Text) -> [f64; 4] {
    let (x, y) = it.spot;
    let width = text_width(&it.text, it.size);
    let above = it.size * 0.72;
    let below = it.size * 0.2;
    if it.is_upright {
        [x - above, y - width, x + below, y]
    } else {
        [x, y - above, x + width, y + below]
    }
}

#[test]
fn labels_stay_on_the_page_and_overlap_no_line_or_other_label() {
    for seed in 0..300 {
        let page = layout::draw(&random_plot(seed));
        assert!(!page.svg().contains("NaN"), "seed {seed}");
        let lines = page.paths.iter().flat_map(|(spots, _)| spots.windows(2));
        let lines = lines.map(|it| (it[0], it[1]));
        let lines = lines.map(|((a, b), (c, d))| [a.min(c), b.min(d), a.max(c), b.max(d)]);
        let mut taken: Vec<[f64; 4]> = lines.collect();
        for text in page.texts.iter().filter(|it| !it.text.is_empty()) {
            let [left, top, right, bottom] = edges(text);
            let is_inside = left >= 0.0 && top >= 0.0 && right <= WIDTH && bottom <= page.height;
            let meets =
                |it: &[f64; 4]| it[0] < right && left < it[2] && it[1] < bottom && top < it[3];
            assert!(
                is_inside && !taken.iter().any(meets),
                "seed {seed}: {text:?}"
            );
            taken.push(edges(text));
        }
    }
}

#[test]
fn no_two_series_share_a_colour() {
    let mut plot = Plot::bars("", "", Axis::linear(""));
    NAMES
        .split(' ')
        .for_each(|name| plot.add_bar(name, "", 1.0));
    let mut styles = plot.styles();
    assert_eq!(styles[2], 0, "varve keeps its colour");
    styles.sort_unstable();
    assert_eq!(styles, Vec::from_iter(0..COLORS.len()));
}

#[test]
fn csv_has_every_point_with_its_interval() {
    let mut plot = Plot::curves("", "", Axis::log("keys"), Axis::log("p99 (ms)"));
    plot.add("varve, 3 nodes", 1e3, Estimate::within(2.0, 10.0));
    plot.add_apart("etcd", 1e3, 0.0);
    let rows = "\"varve, 3 nodes\",1000,2,1.8,2.2,false\netcd,1000,0,0,0,true\n";
    assert_eq!(
        plot.csv(),
        format!("series,keys,p99 (ms),low,high,apart\n{rows}")
    );
}

#[test]
fn the_xref_table_of_a_pdf_points_to_its_objects() {
    let pdf = layout::draw(&random_plot(1)).pdf();
    let text = String::from_utf8_lossy(&pdf);
    let start: usize = text.lines().nth_back(1).unwrap().parse().unwrap();
    let table = std::str::from_utf8(&pdf[start..]).unwrap();
    let entries: Vec<_> = table.lines().filter(|it| it.ends_with(" n")).collect();
    assert!(table.starts_with("xref") && entries.len() >= 5);
    for (number, entry) in (1..).zip(entries) {
        let object = &pdf[entry[..10].parse().unwrap()..];
        assert!(object.starts_with(format!("{number} 0 obj").as_bytes()));
    }
}

#[test]
fn a_threshold_line_is_drawn_inside_the_plot_even_if_it_is_above_all_points() {
    let mut plot = Plot::curves("Latency", "", Axis::log("nodes"), Axis::log("ms"));
    plot.add("varve", 1e3, 2.0);
    plot.add("varve", 1e4, 3.0);
    plot.set_limit(50.0);
    let page = layout::draw(&plot);
    let heights = |color| {
        let paths = page.paths.iter().filter(|(_, ink)| ink.color == color);
        Vec::from_iter(paths.flat_map(|(spots, _)| spots).map(|spot| spot.1))
    };
    let [left, right] = heights(layout::LIMIT.color)[..] else {
        panic!("not one line");
    };
    assert_eq!(left, right);
    let frame = heights(0x000000);
    assert!(frame.iter().any(|y| *y <= left) && frame.iter().any(|y| *y > left));
}

#[test]
fn crowded_axis_ticks_all_keep_their_labels() {
    let labels = ["0.97", "0.98", "0.99", "0.999", "3"];
    let ticks = labels.map(|it| (it.parse().unwrap(), it));
    let mut plot = Plot::curves(
        "",
        "",
        Axis::linear("skew").with_ticks(&ticks),
        Axis::linear(""),
    );
    plot.add("btree", 3.0, 100.0);
    let page = layout::draw(&plot);
    let heights = labels.map(|label| {
        page.texts
            .iter()
            .find(|it| it.text == label)
            .unwrap()
            .spot
            .1
    });
    assert!(heights[..4].is_sorted_by(|upper, lower| upper + 8.0 < *lower));
    assert_eq!(heights[4], heights[0]);
}

#[test]
fn names_are_escaped_in_svg_and_csv_and_each_warning_is_drawn_once() {
    let mut plot = Plot::bars("a]]>\u{1}b", "", Axis::linear("@x"));
    plot.add_bar("=1+1.so", "-1", 1.0);
    plot.add_bar("a;=2", " +b", 1.0);
    plot.add_warnings(&["<busy>".to_owned(), "<busy>".to_owned()]);
    let svg = plot.svg();
    assert!(svg.contains("<title>a]]&gt; b</title>"), "{svg}");
    assert_eq!(svg.matches("Warning: &lt;busy&gt;").count(), 1);
    let expected =
        "series,group,'@x,low,high,apart\n'=1+1.so,-1,1,1,1,false\n\"a;=2\",' +b,1,1,1,false\n";
    assert_eq!(plot.csv(), expected);
}
