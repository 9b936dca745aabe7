//! The commands that work on the data of a stopped node: `verify`, `backup` and `restore`.

pub mod restore;
pub mod restored_tokens;
pub mod survivor;
pub mod verify;
