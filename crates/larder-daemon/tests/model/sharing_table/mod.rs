//! Crosses the ways to share a file with the ways to replace, move, delete and restore it.
//!
//! In each row, Anna has written the content `A` to `home/trip/x.jpg`, and has shared it in every
//! way at once. She then changes something, and everyone reads as much as they can.
//!
//! - `via` lists the clients with which the row is played: **W**ebDAV, the **R**EST API, a
//!   **m**ount and a **s**ynced folder. Restores are commands on the server.
//! - `B` and `C` are the contents that the row writes, in this order.
//! - `(A)` means that only a version or a deleted file has the content.
//! - `name` would mean that a reader has learned the name of a file in Anna's own project.
//!
//! [`Household::share`] sets up the columns. A row is also a history, so all invariants apply.

mod household;
mod visitor;

use crate::clock;
use crate::operation::User::{Anna, Ben};
use crate::operation::{Client, Command, DesktopAction, Edit, LaptopEvent, Operation, SaveStyle};
use crate::oracle::Checked;
use crate::phone::Protocol;
use household::{FILE, FOLDER, Household, OWN_FILE, OWN_FOLDER};
use std::time::Duration;

const TABLE: &str = "
                                          |      | file | folder | upload | shared | revoked |         | invited | removed
Anna …                                    | via  | link | link   | link   | photos | link    | member  | person  | member
changes nothing                           | W    | A    | A      | -      | A      | -       | A       | A       | -
lets 31 days pass                         | W    | -    | -      | -      | -      | -       | A       | -       | -

saves the file in place                   | WRMS | B    | B      | -      | -      | -       | (A) B   | (A) B   | -
saves it via a temporary file             | WRMS | B    | B      | -      | -      | -       | (A) B   | (A) B   | -
saves it via a backup file                | WRMS | B    | B      | -      | -      | -       | (A) B   | (A) B   | -
moves another file over it                | WRMS | B    | B      | -      | -      | -       | (A) B   | (A) B   | -
deletes it, reuses the name at once       | WRMS | B    | B      | -      | -      | -       | (A) B   | (A) B   | -
deletes it, reuses the name later         | WRMS | -    | B      | -      | -      | -       | (A) B   | (A) B   | -
does the same while offline               | MS   | -    | B      | -      | -      | -       | (A) B   | (A) B   | -
does the same with a clock set back       | M    | -    | B      | -      | -      | -       | (A) B   | (A) B   | -
deletes the folder, reuses both names     | WRMS | -    | -      | -      | -      | -       | (A) B   | (A) B   | -
creates the folder, unaware of the other  | MS   | A    | A      | -      | A      | -       | A B     | A B     | -

renames the file                          | WRMS | A    | A      | -      | A      | -       | A       | A       | -
renames it, reuses the name               | WRMS | A    | A B    | -      | A      | -       | A B     | A B     | -
moves it out of the folder                | WRMS | A    | -      | -      | A      | -       | A       | A       | -
moves it out, reuses the name             | WRMS | A    | B      | -      | A      | -       | A B     | A B     | -
renames the folder, reuses both names     | WRMS | A    | A      | -      | A      | -       | A B     | A B     | -

moves the file to her own project         | WRM  | A    | -      | -      | -      | -       | -       | -       | -
moves the folder there                    | WRM  | A    | A      | -      | -      | -       | -       | -       | -
moves the file there while offline        | M    | -    | -      | -      | -      | -       | -       | -       | -
saves the file, moves it there            | WRMS | B    | -      | -      | -      | -       | -       | -       | -
lets Ben save it, moves it there          | WRM  | B    | -      | -      | -      | -       | (A) (B) | (A) (B) | -
lets Ben rename it, moves it there        | WRM  | A    | -      | -      | -      | -       | -       | -       | -
moves it there, and back                  | WRM  | A    | A      | -      | A      | -       | A       | A       | -
saves a file there twice, moves it in     | WRM  | A    | A C    | -      | A      | -       | A C     | A C     | -
moves a file in from there, and back      | WRM  | A    | A      | -      | A      | -       | A       | A       | -

deletes the file                          | WRMS | -    | -      | -      | -      | -       | (A)     | (A)     | -
deletes the folder                        | WRMS | -    | -      | -      | -      | -       | (A)     | (A)     | -
deletes the file, purges it               | WRMS | -    | -      | -      | -      | -       | -       | -       | -

deletes the file, restores it             | WRMS | A    | A      | -      | A      | -       | A       | A       | -
deletes the folder, restores it           | WRMS | A    | A      | -      | A      | -       | A       | A       | -
deletes the file, undoes that             | WRMS | A    | A      | -      | A      | -       | A       | A       | -
trashes the file, puts it back            | M    | A    | A      | -      | A      | -       | A       | A       | -
saves it, restores the old version        | WRMS | A    | A      | -      | A      | -       | A (B)   | A (B)   | -
moves it to her own project, restores it  | WRM  | A    | -      | -      | -      | -       | -       | -       | -
";

/// Does what the row with this label says.
fn play(home: &mut Household, label: &str) -> Checked {
    let start = home.next_step();
    match label {
        "changes nothing" => {}
        "lets 31 days pass" => clock::advance(Duration::from_hours(31 * 24)),

        "saves the file in place" => home.write(FILE)?,
        "saves it via a temporary file" => {
            home.edit(Edit::Save(FILE.into(), SaveStyle::Replace))?
        }
        "saves it via a backup file" => home.edit(Edit::Save(FILE.into(), SaveStyle::Backup))?,
        "moves another file over it" => {
            home.write("home/y.jpg")?;
            home.sync()?;
            home.rename("home/y.jpg", FILE)?;
        }
        "deletes it, reuses the name at once" => {
            home.delete(FILE)?;
            home.write(FILE)?;
        }
        "deletes it, reuses the name later" => {
            home.delete(FILE)?;
            home.sync()?;
            home.run(Operation::Wait)?;
            home.write(FILE)?;
        }
        "does the same while offline" => {
            home.delete(FILE)?;
            home.run(Operation::ScanOffline(Anna))?;
            home.run(Operation::Wait)?;
            home.write(FILE)?;
        }
        "does the same with a clock set back" => {
            home.delete(FILE)?;
            let deleted_at = clock::elapsed();
            home.sync()?;
            home.run(Operation::Wait)?;
            let minutes = (clock::elapsed() - deleted_at).as_secs() as i64 / 60;
            home.run(Operation::SetClock(Anna, -minutes))?;
            home.write(FILE)?;
        }
        "deletes the folder, reuses both names" => {
            home.delete(FOLDER)?;
            home.write(FILE)?;
        }
        "creates the folder, unaware of the other" => home.write("home/trip/y.jpg")?,

        "renames the file" => home.rename(FILE, "home/trip/y.jpg")?,
        "renames it, reuses the name" => {
            home.rename(FILE, "home/trip/y.jpg")?;
            home.write(FILE)?;
        }
        "moves it out of the folder" => home.rename(FILE, "home/y.jpg")?,
        "moves it out, reuses the name" => {
            home.rename(FILE, "home/y.jpg")?;
            home.write(FILE)?;
        }
        "renames the folder, reuses both names" => {
            home.rename(FOLDER, "home/tour")?;
            home.write(FILE)?;
        }

        "moves the file to her own project" => home.transfer(FILE, OWN_FILE)?,
        "moves the folder there" => home.transfer(FOLDER, OWN_FOLDER)?,
        "moves the file there while offline" => {
            home.run(Operation::Laptop(Anna, LaptopEvent::GoOffline))?;
            home.transfer(FILE, OWN_FILE)?;
            home.run(Operation::Laptop(Anna, LaptopEvent::GoOnline))?;
        }
        "saves the file, moves it there" => {
            home.edit(Edit::Save(FILE.into(), SaveStyle::Replace))?;
            home.transfer(FILE, OWN_FILE)?;
        }
        "lets Ben save it, moves it there" => {
            let save = Edit::Save(FILE.into(), SaveStyle::InPlace);
            home.run(Operation::Edit(Client::Phone(Ben), save))?;
            home.transfer(FILE, OWN_FILE)?;
        }
        "lets Ben rename it, moves it there" => {
            let rename = Edit::Move(FILE.into(), "home/y.jpg".into());
            home.run(Operation::Edit(Client::Phone(Ben), rename))?;
            home.transfer("home/y.jpg", OWN_FILE)?;
        }
        "moves it there, and back" => {
            home.transfer(FILE, OWN_FILE)?;
            home.transfer(OWN_FILE, FILE)?;
        }
        "saves a file there twice, moves it in" => {
            home.write(OWN_FILE)?;
            home.sync()?;
            home.write(OWN_FILE)?;
            home.transfer(OWN_FILE, "home/trip/y.jpg")?;
        }
        "moves a file in from there, and back" => {
            home.write(OWN_FILE)?;
            home.transfer(OWN_FILE, "home/trip/y.jpg")?;
            home.transfer("home/trip/y.jpg", OWN_FILE)?;
        }

        "deletes the file" => home.delete(FILE)?,
        "deletes the folder" => home.delete(FOLDER)?,
        "deletes the file, purges it" => {
            home.delete(FILE)?;
            home.command(Command::Purge("home".into()))?;
        }

        "deletes the file, restores it" => {
            home.delete(FILE)?;
            home.command(Command::Undelete(FILE.into()))?;
        }
        "deletes the folder, restores it" => {
            home.delete(FOLDER)?;
            home.command(Command::Undelete(FOLDER.into()))?;
        }
        "deletes the file, undoes that" => {
            home.delete(FILE)?;
            home.command(Command::Undo("home".into(), Anna, start))?;
        }
        "trashes the file, puts it back" => {
            home.run(Operation::Desktop(Anna, DesktopAction::Trash(FILE.into())))?;
            home.sync()?;
            let put_back = DesktopAction::PutBack(FILE.into());
            home.run(Operation::Desktop(Anna, put_back))?;
        }
        "saves it, restores the old version" => {
            home.write(FILE)?;
            home.command(Command::RestoreAt(FILE.into(), start))?;
        }
        "moves it to her own project, restores it" => {
            home.transfer(FILE, OWN_FILE)?;
            home.command(Command::RestoreAt(FOLDER.into(), start))?;
        }
        _ => panic!("no operations for the row {label:?}"),
    }
    home.sync()
}

fn cells_after(label: &str, client: Client, protocol: Protocol) -> Checked<Vec<String>> {
    let mut home = Household::share(client, protocol)?;
    if !label.contains("unaware") {
        home.sync()?;
    }
    play(&mut home, label)?;
    Ok(home.read_all()?)
}

/// Plays the rows that have `letter` in the column `via`.
fn check_rows(letter: char, client: Client, protocol: Protocol) {
    let mut failures = Vec::new();
    for row in TABLE.lines().filter(|row| !row.is_empty()).skip(2) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [label, via, expected @ ..] = &cells[..] else {
            panic!("the row {row:?} has too few cells");
        };
        if !via.contains(letter) {
            continue;
        }

        match cells_after(label, client, protocol) {
            Ok(found) if found == expected => {}
            Ok(found) => failures.push(format!(
                "{label}\n  expected {}\n  found    {}",
                expected.join(" | "),
                found.join(" | ")
            )),
            Err(violation) => failures.push(format!("{label}\n  {violation:?}")),
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn who_can_read_what_after_a_change_through_webdav() {
    check_rows('W', Client::Phone(Anna), Protocol::WebDav);
}

#[test]
fn who_can_read_what_after_a_change_through_the_rest_api() {
    check_rows('R', Client::Phone(Anna), Protocol::Rest);
}

#[test]
fn who_can_read_what_after_a_change_in_a_mount() {
    check_rows('M', Client::Laptop(Anna), Protocol::WebDav);
}

#[test]
fn who_can_read_what_after_a_change_in_a_synced_folder() {
    check_rows('S', Client::Folder(Anna), Protocol::WebDav);
}
