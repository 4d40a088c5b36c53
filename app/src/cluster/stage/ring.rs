//! Draws the nodes, their links, and what travels on them. Positions are percentages, and each node is level with its
//! row.

use wiber_api::{
    stage::{Hop, Picture},
    words::as_float,
};

use super::FEW_NODES;
use crate::{
    markup::{Markup, markup},
    ui::parts::text_if,
};

type Point = (f64, f64);

/// The nodes go down an ellipse, alternately on its right and left side, so that no link passes behind a node.
fn centre(picture: &Picture, node: &str) -> Point {
    let count = picture.rows.len();
    let place = picture.rows.iter().position(|row| row.node == node).unwrap_or(0);
    let height = 2.0 * as_float(place) / as_float(count.max(2) - 1) - 1.0;
    let side = (1.0 - height * height).sqrt() * if place % 2 == 1 { 1.0 } else { -1.0 };
    let x = if count == FEW_NODES {
        18.0 + 61.0 * side
    } else {
        47.0 + 35.0 * side
    };
    (x, 100.0 * (as_float(place) + 0.5) / as_float(count))
}

fn along(from: Point, to: Point, share: f64) -> Point {
    (from.0 + (to.0 - from.0) * share, from.1 + (to.1 - from.1) * share)
}

fn line(class: &str, (x1, y1): Point, (x2, y2): Point, link: &str) -> Markup {
    markup!(r#"<line class="{class}" x1="{x1:.1}%" y1="{y1:.1}%" x2="{x2:.1}%" y2="{y2:.1}%" data-link="{link}"/>"#; class, x1, y1, x2, y2, link)
}

fn label(class: &str, (x, y): Point, text: &str, link: &str) -> Markup {
    markup!(r#"<span class="{class}" style="left:{x:.1}%;top:{y:.1}%" data-link="{link}"><span>{text}</span></span>"#; class, x, y, link, text)
}

/// Draws a message that moves from its sender to the `share` of its link.
fn token(picture: &Picture, hop: &Hop, class: &str, share: f64, text: &str) -> Markup {
    let (from, to) = (centre(picture, &hop.from), centre(picture, &hop.to));
    let ((x0, y0), (x, y)) = (along(from, to, 0.15), along(from, to, share));
    markup!(r#"<b class="token {class}" style="--x:{x0:.1}%;--y:{y0:.1}%;left:{x:.1}%;top:{y:.1}%">{text}</b>"#; class, x0, y0, x, y, text)
}

pub(super) fn draw(picture: &Picture, picked: Option<&[String; 2]>) -> Markup {
    let (mut lines, mut labels) = (Markup::default(), Markup::default());
    let is_picked = |from: &str, to: &str| picked.is_some_and(|picked| *picked == [from, to]);
    let is_roomy = picture.rows.len() <= FEW_NODES;
    for (place, one) in picture.rows.iter().enumerate() {
        let from = centre(picture, &one.node);
        lines.push(&line("to-row", from, (100.0, from.1), ""));
        for (other_place, other) in picture
            .rows
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != place)
        {
            // Each node draws its own half of a link. That half stands for what the node sends.
            let middle = along(from, centre(picture, &other.node), 0.5);
            let trouble = picture
                .links
                .iter()
                .find(|link| link.joins(&one.node, &other.node));
            let class = match trouble {
                Some(link) if link.is_broken => "alarm severed",
                Some(_) => "alarm",
                None if one.is_outdated || other.is_outdated => "unused",
                None => "",
            };
            let class = class.to_owned() + &text_if(is_picked(&one.node, &other.node), " picked");
            lines.push(&line(&class, from, middle, ""));
            if picked.is_some() {
                lines.push(&line("reach", from, middle, &format!("{place} {other_place}")));
            }
            if let Some(link) = trouble.filter(|_| is_roomy && place < other_place) {
                labels.push(&label("link-label alarm", middle, &link.label, ""));
            }
        }
        let picked = text_if(is_picked(&one.node, &one.node), " picked");
        let class = format!(
            "disc {}{picked}{}",
            one.state.colour().class(),
            text_if(one.is_outdated, " gone")
        );
        labels.push(&label(&class, from, &one.node, &format!("{place} {place}")));
    }
    for (place, hop) in picture.hops.iter().enumerate() {
        let (from, to) = (centre(picture, &hop.from), centre(picture, &hop.to));
        let (colour, share) = (if hop.is_ballot { "candidate" } else { "follower" }, 0.56);
        let class = colour.to_owned() + &text_if(hop.is_lost, " lost");
        lines.push(&line(&format!("trail {class}"), from, along(from, to, share), ""));
        labels.push(&token(
            picture,
            hop,
            &class,
            share,
            &text_if(is_roomy || place == 0, &hop.label),
        ));
    }
    markup!("<svg>{lines}</svg>{labels}"; lines, labels)
}

/// Draws the entries that have just travelled. They pass once, and vanish.
pub(in crate::cluster) fn arrivals(picture: &Picture, hops: &[Hop]) -> Markup {
    let tokens = hops
        .iter()
        .map(|hop| token(picture, hop, "follower passing", 0.85, &hop.label));
    tokens.collect()
}
